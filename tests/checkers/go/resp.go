package main

import (
	"bufio"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"slices"
	"strconv"
	"strings"
	"time"
)

// These errors promise that nothing was done, and the checkers take them at their word.
var notAppliedPrefixes = []string{"CLUSTERDOWN", "TRYAGAIN", "LOADING", "EXECABORT"}

// respTransport is a connection that speaks RESP2.
type respTransport struct {
	net.Conn
	reader  *bufio.Reader
	address string
}

func dialRESP(address string) (transport, error) {
	var connection net.Conn
	var err error
	dialer := &net.Dialer{Timeout: dialTimeout}
	if tlsConfig == nil {
		connection, err = dialer.Dial("tcp", address)
	} else {
		connection, err = tls.DialWithDialer(dialer, "tcp", address, tlsConfig)
	}
	if err != nil {
		return nil, err
	}
	return &respTransport{connection, bufio.NewReader(connection), address}, nil
}

func (t *respTransport) send(commands []command) {
	var encoded []byte
	for _, words := range commands {
		encoded = fmt.Appendf(encoded, "*%d\r\n", len(words))
		for _, word := range words {
			encoded = fmt.Appendf(encoded, "$%d\r\n%s\r\n", len(word), word)
		}
	}
	t.SetWriteDeadline(time.Now().Add(replyTimeout))
	t.Write(encoded)
}

func (t *respTransport) receive() ([]any, error) {
	value, err := t.readValue()
	return []any{value}, err
}

func (t *respTransport) readValue() (any, error) {
	line, err := t.reader.ReadString('\n')
	if err != nil {
		return nil, err
	}
	text := strings.TrimSuffix(line[1:], "\r\n")
	count, _ := strconv.ParseInt(text, 10, 64)
	switch kind := line[0]; {
	case kind == '+':
		return text, nil
	case kind == '-' && strings.HasPrefix(text, "MOVED ") && slices.Contains(clusterAddresses, t.address):
		return t.redirection(text), nil
	case kind == '-':
		return failureOf(text), nil
	case kind == ':':
		return count, nil
	case (kind == '$' || kind == '*') && count < 0:
		return nil, nil
	case kind == '$':
		bulk := make([]byte, count+2)
		_, err = io.ReadFull(t.reader, bulk)
		return string(bulk[:count]), err
	case kind == '*':
		array := make([]any, count)
		for i := range array {
			if array[i], err = t.readValue(); err != nil {
				return nil, err
			}
		}
		return array, nil
	}
	violation("malformed reply", "%q", line)
	return nil, io.ErrUnexpectedEOF
}

// redirection checks that MOVED names the cluster port of another node.
func (t *respTransport) redirection(text string) failure {
	address := last(strings.Fields(text))
	if address == t.address || !slices.Contains(clusterAddresses, address) {
		violation("wrong redirection", "%s answered %s at %v", t.address, text, now())
	}
	return failure{text, notApplied}
}

// failureOf sorts an error. The workloads send only valid commands, so all errors that faults do not explain are wrong.
func failureOf(text string) failure {
	prefix, _, _ := strings.Cut(text, " ")
	if slices.Contains(notAppliedPrefixes, prefix) {
		return failure{text, notApplied}
	}
	if prefix != "UNKNOWN" {
		violation("unexpected error", "%s (at %v)", text, now())
	}
	return failure{text, unknown}
}
