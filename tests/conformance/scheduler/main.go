// Command scheduler is upstream's half of scripts/bench-scheduler: it runs kube-scheduler's own code, without an API server.
//
//	cases COUNT SEED         random clusters with upstream's verdicts, one line of JSON each
//	case NUMBER SEED         one of those lines
//	scenarios                the names of the scenarios
//	describe SCENARIO NODES  the objects of a scenario, as JSON
//	speed SCENARIO NODES     pods a second, and the 99th percentile of a decision in seconds
//
// The other half, scheduler/examples/upstream, reads what `cases` and `describe` write.
// Always holds: a case depends on its number and the seed only.
package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"strconv"

	"k8s.io/klog/v2"
)

func main() {
	klog.SetLogger(klog.Logger{})
	out := json.NewEncoder(os.Stdout)
	number := func(at int) int { return must(strconv.Atoi(os.Args[at])) }
	switch {
	case is("cases", 2):
		for n := range number(2) {
			check(out.Encode(judged(n, number(3))))
		}
	case is("case", 2):
		check(out.Encode(judged(number(2), number(3))))
	case is("scenarios", 0):
		for _, scenario := range scenarios {
			fmt.Println(scenario.name)
		}
	case is("describe", 2):
		text := must(json.Marshal(scenarioNamed(os.Args[2]).load(number(3))))
		// pintle has PodGroups in the version that Kubernetes has dropped.
		text = bytes.ReplaceAll(text, []byte(apiVersions["PodGroup"]), []byte("scheduling.k8s.io/v1alpha2"))
		check(out.Encode(json.RawMessage(text)))
	case is("speed", 2):
		rate, p99 := measure(scenarioNamed(os.Args[2]), number(3))
		fmt.Println(rate, p99)
	default:
		check(fmt.Errorf("usage: cases COUNT SEED | case NUMBER SEED | scenarios | describe|speed SCENARIO NODES"))
	}
}

func is(command string, arguments int) bool {
	return len(os.Args) == 2+arguments && os.Args[1] == command
}

// check exits on an error: half a comparison is of no use.
func check(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, "upstream:", err)
		os.Exit(1)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}
