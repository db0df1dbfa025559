package main

// The method is that of Elle (Kingsbury and Alvaro, 2020). The final read of a key shows the order of its appends, and
// every other read shows its place among them. That gives edges "must come before" between transactions. Real time and
// the order within a pipeline give more. A cycle means that the history is not strictly serializable.

import (
	"cmp"
	"fmt"
	"slices"
	"sort"
)

type edge struct {
	from, to int
	reason   string
}

// The first vertices of the graph are the transactions. The others are moments at which replies arrived.
type appendChecker struct {
	history []*txn
	edges   [][]edge
	writers map[string]*txn     // by element
	final   map[string][]string // by key
	isKept  map[string]bool     // by element
}

func checkListAppend(history []*txn) {
	c := appendChecker{history, make([][]edge, 2*len(history)), map[string]*txn{}, map[string][]string{}, map[string]bool{}}
	for i, t := range history {
		t.index = i
		for _, s := range t.steps {
			if !s.isRead() {
				c.writers[s.appended] = t
			} else if t.form == finalRead {
				c.final[s.key] = s.seen
			}
		}
	}
	c.orderAppends()
	var answered []*txn
	for _, t := range history {
		c.checkAppendsOf(t)
		if t.outcome == applied {
			answered = append(answered, t)
			c.order(t.previous, t, "pipeline")
			c.orderReadsOf(t)
		}
	}
	c.orderByTime(answered)
	if closing, found := c.edgeOnACycle(); found {
		violation("not serializable", "%s", c.describeCycle(closing))
	}
}

func (c *appendChecker) addEdge(from, to int, reason string) {
	c.edges[from] = append(c.edges[from], edge{from, to, reason})
}

func (c *appendChecker) order(first, second *txn, reason string) {
	if first != nil && second != nil && first != second {
		c.addEdge(first.index, second.index, reason)
	}
}

func (c *appendChecker) orderAppends() {
	for key, list := range c.final {
		for i, element := range list {
			writer := c.writers[element]
			if writer == nil || c.isKept[element] {
				violation("write applied twice", "%s in %s, by %v", element, key, writer)
			} else if writer.outcome == notApplied {
				violation("refused write applied", "%s in %s, by %v", element, key, writer)
			}
			c.isKept[element] = true
			if i > 0 {
				c.order(c.writers[list[i-1]], writer, "write-write")
			}
		}
	}
}

func (c *appendChecker) checkAppendsOf(t *txn) {
	kept, missing := 0, 0
	for _, s := range t.steps {
		if c.isKept[s.appended] {
			kept++
		} else if !s.isRead() {
			missing++
		}
	}
	if missing > 0 && t.outcome == applied {
		violation("lost write", "%v", t)
	} else if missing > 0 && kept > 0 {
		violation("transaction half applied", "%v", t)
	}
}

func (c *appendChecker) orderReadsOf(t *txn) {
	for i, read := range t.steps {
		if !read.isRead() {
			continue
		}
		list, count := c.final[read.key], len(read.seen)
		if count > len(list) || !slices.Equal(read.seen, list[:count]) {
			violation("read of a state that never was", "%v; at the end %s has %v", t, read.key, list)
			continue
		}
		for j, own := range t.steps {
			if own.key == read.key && !own.isRead() && slices.Contains(read.seen, own.appended) != (j < i) {
				violation("own write misplaced", "%v", t)
			}
		}
		if count > 0 {
			c.order(c.writers[list[count-1]], t, "write-read")
		}
		if count < len(list) {
			c.order(t, c.writers[list[count]], "read-write")
		}
	}
}

// orderByTime chains the moments of the replies, and leads from each to what was sent after it. That needs three edges
// for each transaction instead of one for each pair.
func (c *appendChecker) orderByTime(answered []*txn) {
	slices.SortFunc(answered, func(a, b *txn) int { return cmp.Compare(a.received, b.received) })
	moment := func(i int) int { return len(c.history) + i }
	for i, t := range answered {
		c.addEdge(t.index, moment(i), "real time")
		if i > 0 {
			c.addEdge(moment(i-1), moment(i), "real time")
		}
	}
	for _, t := range c.history {
		earlier := sort.Search(len(answered), func(i int) bool { return answered[i].received >= t.sent })
		if earlier > 0 {
			c.addEdge(moment(earlier-1), t.index, "real time")
		}
	}
}

// edgeOnACycle searches depth first.
func (c *appendChecker) edgeOnACycle() (closing edge, found bool) {
	isVisited, isOnPath := make([]bool, len(c.edges)), make([]bool, len(c.edges))
	var visit func(vertex int) bool
	visit = func(vertex int) bool {
		isVisited[vertex], isOnPath[vertex] = true, true
		for _, e := range c.edges[vertex] {
			if isOnPath[e.to] {
				closing = e
				return true
			}
			if !isVisited[e.to] && visit(e.to) {
				return true
			}
		}
		isOnPath[vertex] = false
		return false
	}
	for vertex := range c.edges {
		if !isVisited[vertex] && visit(vertex) {
			return closing, true
		}
	}
	return edge{}, false
}

// describeCycle searches breadth first for the shortest cycle through an edge.
func (c *appendChecker) describeCycle(closing edge) (text string) {
	reachedBy := map[int]edge{closing.to: closing}
	for queue := []int{closing.to}; queue[0] != closing.from; queue = queue[1:] {
		for _, e := range c.edges[queue[0]] {
			if _, isReached := reachedBy[e.to]; !isReached {
				reachedBy[e.to], queue = e, append(queue, e.to)
			}
		}
	}
	for e := reachedBy[closing.from]; ; e = reachedBy[e.from] {
		if e.to < len(c.history) {
			text = fmt.Sprintf("\n    then, by %s order, %v", e.reason, c.history[e.to]) + text
		}
		if e == closing {
			return "a cycle:" + text
		}
	}
}
