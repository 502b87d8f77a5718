// Command store compares the store with etcd through etcd's Go client, and prints a Markdown table.
//
// Both systems get the same flags and the same data. They stay up side by side, and are measured in turns.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"os"
	"os/signal"
	"regexp"
	"slices"
	"syscall"
	"time"

	"pintle.test/bench/internal/measure"
)

type options struct {
	systems  [2]system
	only     *regexp.Regexp
	runs     int
	duration time.Duration
	// scale multiplies the numbers of keys and versions.
	scale float64
}

func main() {
	log.SetFlags(0)
	opts, err := parseFlags()
	if err != nil {
		log.Printf("store: %v", err)
		os.Exit(2)
	}

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err = compare(ctx, opts)
	stop()
	if err != nil {
		log.Fatalf("store: %v", err)
	}
}

func parseFlags() (options, error) {
	pintle := flag.String("pintle", "", "the pintle `binary`")
	etcd := flag.String("etcd", "", "the etcd `binary`")
	only := flag.String("only", "", "runs only the rows whose names match this regular `expression`")
	runs := flag.Int("runs", 3, "runs of each row, of which the median is reported")
	duration := flag.Duration("time", 5*time.Second, "the duration of a run")
	scale := flag.Float64("scale", 1, "multiplies the numbers of keys and versions")
	flag.Parse()

	if *pintle == "" || *etcd == "" || flag.NArg() > 0 {
		return options{}, errors.New("name both binaries with -pintle and -etcd; -help lists all flags")
	}
	if *runs < 1 || *duration <= 0 || !(*scale >= 0.05 && *scale <= 100) {
		return options{}, errors.New("-runs and -time must be positive, and -scale between 0.05 and 100")
	}
	pattern, err := regexp.Compile(*only)
	if err != nil {
		return options{}, fmt.Errorf("-only: %w", err)
	}

	systems := [2]system{
		{name: "pintle", command: []string{*pintle, "store", "serve"}},
		{name: "etcd", command: []string{*etcd}},
	}
	return options{systems: systems, only: pattern, runs: *runs, duration: *duration, scale: *scale}, nil
}

func compare(ctx context.Context, opts options) error {
	isSelected := func(w workload) bool { return opts.only.MatchString(w.name) }
	selected := slices.DeleteFunc(scenarios(opts.scale), func(s scenario) bool {
		return !slices.ContainsFunc(s.workloads, isSelected)
	})
	if len(selected) == 0 {
		return fmt.Errorf("no row matches %q", opts.only)
	}

	programs := []string{opts.systems[0].command[0], opts.systems[1].command[0]}
	if err := measure.PrintHeader(programs, "etcd", opts.runs, opts.duration); err != nil {
		return err
	}
	for _, s := range selected {
		if err := runScenario(ctx, opts, s); err != nil {
			return err
		}
	}
	return nil
}

func runScenario(ctx context.Context, opts options, s scenario) error {
	var clusters []*cluster
	for _, sys := range opts.systems {
		log.Printf("starting %d members of %s", s.members, sys.name)
		c, err := startCluster(ctx, sys, s.members, s.roundTrip)
		if err != nil {
			return fmt.Errorf("start %s: %w", sys.name, err)
		}
		defer c.stop()
		clusters = append(clusters, c)
	}

	for _, w := range s.workloads {
		// Later workloads may need the data of one that is left out.
		for _, c := range clusters {
			if err := w.setup.run(ctx, c); err != nil {
				return fmt.Errorf("prepare %s for %q: %w", c.system.name, w.name, err)
			}
		}
		if !opts.only.MatchString(w.name) {
			continue
		}

		run := func(system int) (measure.Result, error) { return w.run(ctx, clusters[system], opts.duration) }
		if err := measure.Compare(w.name, [2]string{opts.systems[0].name, opts.systems[1].name}, opts.runs, run); err != nil {
			return err
		}
	}
	return nil
}
