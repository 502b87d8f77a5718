package measure

import (
	"fmt"
	"os"
	"regexp"
	"strconv"
	"time"

	"golang.org/x/sys/unix"
)

// cpuTime returns the CPU time of all threads of the processes, also of those that have ended.
func cpuTime(pids ...int) (time.Duration, error) {
	var total time.Duration
	for _, pid := range pids {
		// The ID that clock_getcpuclockid returns on Linux. /proc has the same time only in steps of 10 ms.
		clock := int32(^pid<<3 | 2)
		var now unix.Timespec
		if err := unix.ClockGettime(clock, &now); err != nil {
			return 0, fmt.Errorf("read the CPU time of process %d: %w", pid, err)
		}
		total += time.Duration(now.Nano())
	}
	return total, nil
}

var proportionalSetSize = regexp.MustCompile(`(?m)^Pss: +(\d+) kB`)

// memoryBytes counts the pages that the processes share only once.
func memoryBytes(pids ...int) (int64, error) {
	var total int64
	for _, pid := range pids {
		rollup, err := os.ReadFile(fmt.Sprintf("/proc/%d/smaps_rollup", pid))
		if err != nil {
			return 0, err
		}
		match := proportionalSetSize.FindSubmatch(rollup)
		if match == nil {
			return 0, fmt.Errorf("process %d has exited", pid)
		}
		kibibytes, err := strconv.ParseInt(string(match[1]), 10, 64)
		if err != nil {
			return 0, err
		}
		total += kibibytes << 10
	}
	return total, nil
}
