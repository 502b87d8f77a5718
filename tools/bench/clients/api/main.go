// Command api compares the API server with upstream's through client-go, and prints a Markdown table.
//
// Both systems get the same objects. They stay up side by side on fixed ports, and are measured in turns.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"os"
	"os/signal"
	"path/filepath"
	"regexp"
	"slices"
	"syscall"
	"time"

	"pintle.test/bench/internal/measure"
)

type options struct {
	pintle, kubernetes, etcd string
	only                     *regexp.Regexp
	runs                     int
	duration                 time.Duration
}

func main() {
	log.SetFlags(0)
	opts, err := parseFlags()
	if err != nil {
		log.Printf("api: %v", err)
		os.Exit(2)
	}

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err = compare(ctx, opts)
	stop()
	if err != nil {
		log.Fatalf("api: %v", err)
	}
}

func parseFlags() (options, error) {
	var opts options
	flag.StringVar(&opts.pintle, "pintle", "", "the pintle `binary`")
	flag.StringVar(&opts.kubernetes, "kubernetes", "", "the `directory` of kube-apiserver and kube-controller-manager")
	flag.StringVar(&opts.etcd, "etcd", "", "the etcd `binary`")
	flag.IntVar(&opts.runs, "runs", 3, "runs of each row, of which the median is reported")
	flag.DurationVar(&opts.duration, "time", 5*time.Second, "the duration of a run")
	only := flag.String("only", "", "runs only the rows whose names match this regular `expression`")
	flag.Parse()

	if opts.pintle == "" || opts.kubernetes == "" || opts.etcd == "" || flag.NArg() > 0 {
		return options{}, errors.New("name the binaries with -pintle, -kubernetes and -etcd; -help lists all flags")
	}
	if opts.runs < 1 || opts.duration <= 0 {
		return options{}, errors.New("-runs and -time must be positive")
	}
	pattern, err := regexp.Compile(*only)
	if err != nil {
		return options{}, fmt.Errorf("-only: %w", err)
	}
	opts.only = pattern
	return opts, nil
}

func compare(ctx context.Context, opts options) error {
	selected := slices.DeleteFunc(workloads(), func(w workload) bool { return !opts.only.MatchString(w.name) })
	if len(selected) == 0 {
		return fmt.Errorf("no row matches %q", opts.only)
	}
	programs := []string{opts.pintle, filepath.Join(opts.kubernetes, "kube-apiserver"), opts.etcd}
	if err := measure.PrintHeader(programs, "upstream", opts.runs, opts.duration); err != nil {
		return err
	}

	// Not in /tmp, which may be in memory.
	directory, err := os.MkdirTemp("/var/tmp", "pintle-bench-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(directory)

	pintle := &controlPlane{name: "pintle", directory: directory}
	defer pintle.stop()
	if err := pintle.startPintle(ctx, opts.pintle); err != nil {
		return fmt.Errorf("start pintle: %w", err)
	}
	upstream := &controlPlane{name: "upstream", directory: directory}
	defer upstream.stop()
	if err := upstream.startUpstream(ctx, opts.kubernetes, opts.etcd); err != nil {
		return fmt.Errorf("start upstream: %w", err)
	}

	planes := [2]*controlPlane{pintle, upstream}
	for _, plane := range planes {
		log.Printf("creating the objects in %s", plane.name)
		if err := fill(ctx, plane); err != nil {
			return fmt.Errorf("fill %s: %w", plane.name, err)
		}
	}
	for _, w := range selected {
		run := func(system int) (measure.Result, error) { return w.run(ctx, planes[system], opts.duration) }
		if err := measure.Compare(w.name, [2]string{pintle.name, upstream.name}, opts.runs, run); err != nil {
			return err
		}
	}
	return nil
}
