// Package measure sends requests to two systems in turns, and prints their rates and their servers' costs side by side.
package measure

import (
	"context"
	"fmt"
	"log"
	"os"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"
)

const (
	// Servers count as quiet below this share of a core. Flushes and compactions would be charged to the next run.
	quietShare    = 0.1
	quietInterval = 300 * time.Millisecond
	quietTimeout  = 30 * time.Second
	// StallTimeout fails a run or a setup that hangs.
	StallTimeout = 20 * time.Minute
)

// A Request is what one client repeats. It must check the response.
type Request = func() error

// A Result is that of one run against one system.
type Result struct {
	perSecond float64
	// Latencies of the median request and of one client's first.
	median, first time.Duration
	// CPU time for each request.
	serverCPU, clientCPU time.Duration
	memoryBytes          int64
}

// Compare prints the row `name`. The systems take turns to go first, so that neither always follows the other's load.
func Compare(name string, systems [2]string, runs int, run func(system int) (Result, error)) error {
	var results [2][]Result
	for number := range runs {
		for turn := range systems {
			which := (number + turn) % len(systems)
			log.Printf("%s: %s, run %d of %d", name, systems[which], number+1, runs)
			result, err := run(which)
			if err != nil {
				return fmt.Errorf("%q on %s: %w", name, systems[which], err)
			}
			results[which] = append(results[which], result)
		}
	}
	printRow(name, results)
	return nil
}

// Run repeats the requests concurrently, each at least once, as soon as the server processes are quiet.
func Run(ctx context.Context, servers []int, requests []Request, duration time.Duration) (Result, error) {
	if err := waitUntilQuiet(ctx, servers); err != nil {
		return Result{}, err
	}

	before, err := readClocks(servers)
	if err != nil {
		return Result{}, err
	}
	latencies, err := sendUntil(before.wall.Add(duration), requests)
	if err != nil {
		return Result{}, err
	}
	after, err := readClocks(servers)
	if err != nil {
		return Result{}, err
	}
	memory, err := memoryBytes(servers...)
	if err != nil {
		return Result{}, err
	}

	count := len(latencies)
	return Result{
		perSecond:   float64(count) / after.wall.Sub(before.wall).Seconds(),
		first:       latencies[0],
		median:      median(latencies),
		serverCPU:   (after.servers - before.servers) / time.Duration(count),
		clientCPU:   (after.client - before.client) / time.Duration(count),
		memoryBytes: memory,
	}, nil
}

type clocks struct {
	wall            time.Time
	servers, client time.Duration
}

func readClocks(pids []int) (clocks, error) {
	servers, err := cpuTime(pids...)
	if err != nil {
		return clocks{}, err
	}
	client, err := cpuTime(os.Getpid())
	return clocks{wall: time.Now(), servers: servers, client: client}, err
}

// sendUntil repeats each request in a goroutine of its own, at least once. It returns all latencies, client by client.
func sendUntil(deadline time.Time, requests []Request) ([]time.Duration, error) {
	latencies := make([][]time.Duration, len(requests))
	var group errgroup.Group
	for number, send := range requests {
		group.Go(func() error {
			for len(latencies[number]) == 0 || time.Now().Before(deadline) {
				began := time.Now()
				if err := send(); err != nil {
					return err
				}
				latencies[number] = append(latencies[number], time.Since(began))
			}
			return nil
		})
	}
	err := group.Wait()
	return slices.Concat(latencies...), err
}

func waitUntilQuiet(ctx context.Context, pids []int) error {
	deadline := time.Now().Add(quietTimeout)
	for time.Now().Before(deadline) && ctx.Err() == nil {
		before, err := cpuTime(pids...)
		if err != nil {
			return err
		}
		time.Sleep(quietInterval)
		after, err := cpuTime(pids...)
		if err != nil {
			return err
		}
		if (after - before).Seconds() < quietShare*quietInterval.Seconds() {
			break
		}
	}
	return ctx.Err()
}
