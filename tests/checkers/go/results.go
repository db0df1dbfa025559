package main

import (
	"encoding/json"
	"fmt"
	"os"
	"sync"
)

const (
	violationsOfAKindMax = 3
	textBytesMax         = 2500
)

// A result is one line of output: a violation as soon as it is found, or the end of a workload.
type result struct {
	Violation  string `json:"violation,omitempty"`
	Workload   string `json:"workload,omitempty"`
	Operations int    `json:"operations"`
	Text       string `json:"text"`
}

var (
	outputLock sync.Mutex
	violations = map[string]int{}
)

func emit(line result) {
	outputLock.Lock()
	defer outputLock.Unlock()
	if line.Violation != "" {
		if violations[line.Violation]++; violations[line.Violation] > violationsOfAKindMax {
			return
		}
	}
	json.NewEncoder(os.Stdout).Encode(line)
}

func violation(kind, format string, arguments ...any) {
	text := fmt.Sprintf(format, arguments...)
	emit(result{Violation: kind, Text: text[:min(len(text), textBytesMax)]})
}
