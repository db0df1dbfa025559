package main

// The proxy stands before the peer port of each node. Nodes are known by the position of their LISTEN=TARGET argument.
// It takes orders on standard input, and answers each with a line that has a number:
//
//	pids 11 12 0    the process of each node, or 0
//	cut 0>1 1>0     hold all bytes in these directions, and in no others; answers how many streams that holds
//	reset cut       close the connections that are cut; answers how many
//	reset all       close all connections; answers how many

import (
	"bufio"
	"fmt"
	"log"
	"maps"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"
)

type proxy struct {
	lock sync.Mutex
	pids []string
	cuts []string
	// The direction of the bytes that are read from each socket. It is looked up when first needed, which takes long.
	directions map[net.Conn]func() string
}

func runProxy(pairs []string) {
	p := &proxy{directions: map[net.Conn]func() string{}}
	for node, pair := range pairs {
		listen, target, _ := strings.Cut(pair, "=")
		listener := must(net.Listen("tcp", listen))
		go func() {
			for {
				go p.serve(must(listener.Accept()), node, target)
			}
		}()
	}
	for orders := bufio.NewScanner(os.Stdin); orders.Scan(); {
		words := strings.Fields(orders.Text())
		fmt.Println(p.obey(words[0], words[1:]))
	}
}

func (p *proxy) obey(order string, arguments []string) (count int) {
	p.lock.Lock()
	switch order {
	case "pids":
		p.pids = arguments
	case "cut":
		p.cuts = arguments
	case "reset":
	default:
		log.Fatalf("unknown order %q", order)
	}
	directions := maps.Clone(p.directions)
	p.lock.Unlock()
	for socket, direction := range directions {
		if slices.Contains(arguments, "all") || p.isCut(direction) {
			if count++; order == "reset" {
				socket.Close()
			}
		}
	}
	return count
}

func (p *proxy) isCut(direction func() string) bool {
	p.lock.Lock()
	cuts := p.cuts
	p.lock.Unlock()
	return len(cuts) > 0 && slices.Contains(cuts, direction())
}

func (p *proxy) serve(caller net.Conn, node int, target string) {
	callee, err := net.Dial("tcp", target)
	if err != nil {
		// A reset is the nearest thing to the refusal that the caller would get without a proxy.
		caller.(*net.TCPConn).SetLinger(0)
		caller.Close()
		return
	}
	callingNode := sync.OnceValue(func() int { return p.nodeBehind(caller) })
	go p.copy(caller, callee, func() string { return fmt.Sprintf("%d>%d", callingNode(), node) })
	p.copy(callee, caller, func() string { return fmt.Sprintf("%d>%d", node, callingNode()) })
}

func (p *proxy) copy(from, to net.Conn, direction func() string) {
	p.lock.Lock()
	p.directions[from] = direction
	p.lock.Unlock()
	for buffer := make([]byte, 1<<16); ; {
		count, readError := from.Read(buffer)
		for p.isCut(direction) {
			time.Sleep(5 * time.Millisecond)
		}
		if _, writeError := to.Write(buffer[:count]); readError != nil || writeError != nil {
			break
		}
	}
	from.Close()
	to.Close()
	p.lock.Lock()
	delete(p.directions, from)
	p.lock.Unlock()
}

// nodeBehind returns the node whose process has the other end of a connection, or -1. All nodes call from the same
// address, and TLS hides their names, so only the kernel can tell.
func (p *proxy) nodeBehind(caller net.Conn) int {
	socket := "socket:[" + inodeOfOtherEnd(caller) + "]"
	p.lock.Lock()
	pids := p.pids
	p.lock.Unlock()
	return slices.IndexFunc(pids, func(pid string) bool {
		descriptors, _ := filepath.Glob("/proc/" + pid + "/fd/*")
		return slices.ContainsFunc(descriptors, func(descriptor string) bool {
			file, _ := os.Readlink(descriptor)
			return file == socket
		})
	})
}

func inodeOfOtherEnd(connection net.Conn) string {
	const localColumn, remoteColumn, inodeColumn = 1, 2, 9
	theirs := fmt.Sprintf(":%04X", connection.RemoteAddr().(*net.TCPAddr).Port)
	ours := fmt.Sprintf(":%04X", connection.LocalAddr().(*net.TCPAddr).Port)
	for _, table := range []string{"/proc/net/tcp6", "/proc/net/tcp"} {
		text, _ := os.ReadFile(table)
		for line := range strings.Lines(string(text)) {
			if !strings.Contains(line, theirs) {
				continue
			}
			columns := strings.Fields(line)
			if strings.HasSuffix(columns[localColumn], theirs) && strings.HasSuffix(columns[remoteColumn], ours) {
				return columns[inodeColumn]
			}
		}
	}
	return ""
}
