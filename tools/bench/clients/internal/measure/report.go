package measure

import (
	"cmp"
	"fmt"
	"os/exec"
	"runtime"
	"slices"
	"strings"
	"time"
)

// PrintHeader begins the table. `programs` are the servers' binaries, and `other` names the system beside pintle.
func PrintHeader(programs []string, other string, runs int, duration time.Duration) error {
	var versions []string
	for _, program := range programs {
		output, err := exec.Command(program, "--version").Output()
		if err != nil {
			return fmt.Errorf("run %s: %w", program, err)
		}
		version, _, _ := strings.Cut(string(output), "\n")
		versions = append(versions, version)
	}

	fmt.Printf("%s; on %d cores with the client.\n", strings.Join(versions, "; "), runtime.NumCPU())
	fmt.Printf("Medians of %d runs of %s. Each pair is pintle's and %[3]s's, and each ratio is pintle's divided by %[3]s's.\n", runs, duration, other)
	fmt.Print("CPU is for each request, and memory is that of all servers after a run. `first` is the first request of the first run.\n\n")
	fmt.Println("| workload | per second | ratio | servers' CPU, µs | ratio | client's CPU, µs | p50, ms | first, ms | memory, MB |")
	fmt.Println("|---|---|---|---|---|---|---|---|---|")
	return nil
}

// printRow takes the runs of pintle and of the other system.
func printRow(name string, results [2][]Result) {
	medians := func(field func(Result) float64) pair {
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

	rate := medians(func(r Result) float64 { return r.perSecond })
	serverCPU := medians(func(r Result) float64 { return in(time.Microsecond, r.serverCPU) })
	clientCPU := medians(func(r Result) float64 { return in(time.Microsecond, r.clientCPU) })
	latency := medians(func(r Result) float64 { return in(time.Millisecond, r.median) })
	first := pair{in(time.Millisecond, results[0][0].first), in(time.Millisecond, results[1][0].first)}
	memory := medians(func(r Result) float64 { return float64(r.memoryBytes) / 1e6 })
	fmt.Printf("| %s | %s | %s | %s | %s | %s | %s | %s | %s |\n",
		name, rate, rate.ratio(), serverCPU, serverCPU.ratio(), clientCPU, latency, first, memory)
}

// A pair has pintle's value and the other system's.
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
