package redan

import (
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/redan-kv/redan/clients/go/clusterv1"
	"github.com/redan-kv/redan/clients/go/internal/shardv1"
	"github.com/redan-kv/redan/clients/go/kvv1"
)

const (
	// avoidFor is about as long as a node needs to restart, and longer than an election.
	avoidFor    = 2 * time.Second
	defaultPort = "7400"
)

// routes choose the node for a call: the leader if it is known, because any other node would forward to it. The
// addresses that the caller gave are never forgotten: those that the cluster advertises may be unreachable from here.
// They also define the cluster: any other address is trusted only with a cluster id that was learned through them.
type routes struct {
	mutex   sync.Mutex
	given   []string
	members []string
	avoided map[string]time.Time
	target  string
	term    uint64
	// clusterIDs are the id of the cluster, or those of its shards.
	clusterIDs []string
}

func newRoutes(addresses []string) (*routes, error) {
	found := &routes{avoided: map[string]time.Time{}}
	for _, address := range addresses {
		for one := range strings.SplitSeq(address, ",") {
			one, err := withPort(strings.TrimSpace(one))
			if err != nil {
				return nil, err
			}
			if !slices.Contains(found.given, one) {
				found.given = append(found.given, one)
			}
		}
	}
	if len(found.given) == 0 {
		return nil, fmt.Errorf("redan: at least one address is needed")
	}
	return found, nil
}

func withPort(address string) (string, error) {
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		host, port, err = net.SplitHostPort(address + ":" + defaultPort)
	}
	if err != nil || host == "" || port == "" {
		return "", fmt.Errorf("redan: invalid address %q: expected host:port", address)
	}
	if _, err := net.LookupPort("tcp", port); err != nil || port == "0" {
		return "", fmt.Errorf("redan: invalid address %q: expected host:port, with a port from 1 to 65535", address)
	}
	return net.JoinHostPort(host, port), nil
}

// chosen returns the node to ask, "" if it has to be found out first.
func (r *routes) chosen() string {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	return r.target
}

// candidates returns the nodes to ask for the leader, with those that failed recently last.
func (r *routes) candidates(now time.Time) []string {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	known := slices.Clone(r.given)
	for _, member := range r.members {
		if !slices.Contains(known, member) {
			known = append(known, member)
		}
	}
	until := func(address string) time.Time {
		if end := r.avoided[address]; end.After(now) {
			return end
		}
		return time.Time{}
	}
	slices.SortStableFunc(known, func(a, b string) int { return until(a).Compare(until(b)) })
	return known
}

// failed notes that a node should not be asked next.
func (r *routes) failed(address string, now time.Time) {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	r.avoided[address] = now.Add(avoidFor)
	if r.target == address {
		r.target = ""
	}
}

// isOwn reports whether a node with this cluster id may be used.
func (r *routes) isOwn(clusterID string) bool {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	return slices.Contains(r.clusterIDs, clusterID)
}

// adopt records the cluster id at a given address. A new one, as after a restore, replaces the old.
func (r *routes) adopt(clusterID string) {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	if !slices.Contains(r.clusterIDs, clusterID) {
		r.clusterIDs = []string{clusterID}
	}
}

// learnedShards records the ids of all shards, as a node of the cluster has listed them.
func (r *routes) learnedShards(shards []*shardv1.Shard) {
	if len(shards) == 0 {
		return
	}
	r.mutex.Lock()
	defer r.mutex.Unlock()
	r.clusterIDs = nil
	for _, shard := range shards {
		r.clusterIDs = append(r.clusterIDs, shard.GetClusterId())
	}
}

// learned records the cluster status that the node at an address returned, and returns the node to ask.
func (r *routes) learned(address string, status *clusterv1.StatusResponse, now time.Time) string {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	r.members = nil
	r.term = max(r.term, status.GetTerm())
	r.target = address
	for _, member := range status.GetMembers() {
		at := member.GetGrpcAddress()
		if at == "" {
			continue
		}
		r.members = append(r.members, at)
		if member.GetLeader() && status.GetNode() != status.GetLeader() && !r.avoided[at].After(now) {
			r.target = at
		}
	}
	return r.target
}

// use chooses a node until it fails, and returns it.
func (r *routes) use(address string) string {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	r.target = address
	return address
}

// answered records a response's term; after a new term, the leader is looked up again.
func (r *routes) answered(header *kvv1.ResponseHeader) {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	if header.GetTerm() > r.term {
		r.term, r.target = header.GetTerm(), ""
	}
}
