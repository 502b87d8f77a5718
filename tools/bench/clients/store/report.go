package main

import (
	"cmp"
	"fmt"
	"os/exec"
	"runtime"
	"slices"
	"strings"
	"time"
)

func printHeader(opts options) error {
	var versions []string
	for _, sys := range opts.systems {
		output, err := exec.Command(sys.command[0], "--version").Output()
		if err != nil {
			return fmt.Errorf("run %s: %w", sys.command[0], err)
		}
		version, _, _ := strings.Cut(string(output), "\n")
		versions = append(versions, version)
	}

	fmt.Printf("%s, on %d cores with the client.\n", strings.Join(versions, " and "), runtime.NumCPU())
	fmt.Printf("Medians of %d runs of %s. Each pair is pintle's and etcd's, and each ratio is pintle's divided by etcd's.\n", opts.runs, opts.duration)
	fmt.Print("CPU is for each request, and memory is that of all members after a run. `first` is the first request of the first run.\n\n")
	fmt.Println("| workload | per second | ratio | members' CPU, µs | ratio | client's CPU, µs | p50, ms | first, ms | memory, MB |")
	fmt.Println("|---|---|---|---|---|---|---|---|---|")
	return nil
}

// printRow takes the runs of pintle and of etcd.
func printRow(w workload, results [2][]result) {
	medians := func(field func(result) float64) pair {
		var both pair
		for which, runs := range results {
			var values []float64
			for _, run := range runs {
				values = append(values, field(run))
			}
			both[which] = median(values)
		}
		return both
	}

	rate := medians(func(r result) float64 { return r.perSecond })
	serverCPU := medians(func(r result) float64 { return in(time.Microsecond, r.serverCPU) })
	clientCPU := medians(func(r result) float64 { return in(time.Microsecond, r.clientCPU) })
	latency := medians(func(r result) float64 { return in(time.Millisecond, r.median) })
	first := pair{in(time.Millisecond, results[0][0].first), in(time.Millisecond, results[1][0].first)}
	memory := medians(func(r result) float64 { return float64(r.memoryBytes) / 1e6 })
	fmt.Printf("| %s | %s | %s | %s | %s | %s | %s | %s | %s |\n",
		w.name, rate, rate.ratio(), serverCPU, serverCPU.ratio(), clientCPU, latency, first, memory)
}

// A pair has pintle's value and etcd's.
type pair [2]float64

func (p pair) String() string {
	return rounded(p[0]) + ", " + rounded(p[1])
}

func (p pair) ratio() string {
	return rounded(p[0] / p[1])
}

// rounded keeps three digits, or all before the decimal point.
func rounded(value float64) string {
	if value >= 100 {
		return fmt.Sprintf("%.0f", value)
	}
	return fmt.Sprintf("%.3g", value)
}

func in(unit, duration time.Duration) float64 {
	return float64(duration) / float64(unit)
}

func median[T cmp.Ordered](values []T) T {
	return slices.Sorted(slices.Values(values))[len(values)/2]
}
