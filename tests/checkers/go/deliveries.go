package main

import (
	"fmt"
	"sync"
)

// A delivery is one time that an element was handed out, or found at the end.
type delivery struct {
	description string
	// docs/reference/differences.md admits that a second client gets the element of one that waited at a node which was killed.
	mayRepeat bool
}

// deliveries checks that each element which was put in comes out once.
type deliveries struct {
	name string
	lock sync.Mutex
	put  map[string]outcome
	got  map[string][]delivery
	// Each attempt to take whose outcome is unknown may have taken one element.
	unknownTakes int
}

func newDeliveries(name string) *deliveries {
	return &deliveries{name: name, put: map[string]outcome{}, got: map[string][]delivery{}}
}

func (d *deliveries) notePut(element string, r reply) {
	d.lock.Lock()
	defer d.lock.Unlock()
	d.put[element] = r.outcome()
}

func (d *deliveries) noteDelivery(element, how string, mayRepeat bool) {
	d.lock.Lock()
	defer d.lock.Unlock()
	d.got[element] = append(d.got[element], delivery{fmt.Sprintf("%s at %v", how, now()), mayRepeat})
}

func (d *deliveries) noteUnknownTake() {
	d.lock.Lock()
	defer d.lock.Unlock()
	d.unknownTakes++
}

// check returns the number of delivered elements and a summary.
func (d *deliveries) check() (int, string) {
	var lost []string
	for element, result := range d.put {
		if result == applied && d.got[element] == nil {
			lost = append(lost, element)
		}
	}
	if len(lost) > d.unknownTakes {
		violation(d.name+" loses elements", "%d, with %d takes of unknown outcome: %v", len(lost), d.unknownTakes, lost)
	}
	repeated := 0
	for element, all := range d.got {
		if result, wasPut := d.put[element]; !wasPut || result == notApplied {
			violation("refused write applied", "%s has %s: %v", d.name, element, all)
		}
		certain := 0
		for _, each := range all {
			if !each.mayRepeat {
				certain++
			}
		}
		if repeated += len(all) - 1; certain > 1 || len(all) > 2 {
			violation(d.name+" repeats elements", "%s: %v", element, all)
		}
	}
	return len(d.got), fmt.Sprintf("%s: %d delivered, %d twice, %d lost in %d takes of unknown outcome",
		d.name, len(d.got), repeated, len(lost), d.unknownTakes)
}
