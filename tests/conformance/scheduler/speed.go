// Measures upstream's whole scheduler, with its default configuration, against an in-memory client.
//
// The clock runs from the creation of the first measured pod to the binding of the last. With the variable CPU_PROFILE, a
// profile of that time is written to the file that it names.

package main

import (
	"context"
	"errors"
	"math"
	"os"
	goruntime "runtime"
	"runtime/pprof"
	"slices"
	"sync"
	"time"

	v1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/apiserver/pkg/util/feature"
	"k8s.io/client-go/kubernetes/fake"
	clienttesting "k8s.io/client-go/testing"
	basemetrics "k8s.io/component-base/metrics"
	"k8s.io/kubernetes/pkg/scheduler/metrics"
)

// A scheduler that binds nothing for this long is stuck. It is longer than the longest backoff.
const patience = time.Minute

// measure returns pods a second, and the 99th percentile of a decision in seconds.
func measure(s scenario, nodes int) (float64, float64) {
	check(feature.DefaultMutableFeatureGate.SetFromMap(s.gates))
	w := s.load(nodes)
	// A fake watch panics when it is full. A pod that preempts causes about ten events.
	watch.DefaultChanSize = int32(100 + 20*len(w.Measured))
	client := fake.NewSimpleClientset(w.SetUp...)
	w.SetUp = nil
	bound := acceptBindings(client, len(w.Measured))
	place := func(pods ...runtime.Object) {
		for _, pod := range pods {
			check(client.Tracker().Add(pod))
		}
		for range pods {
			select {
			case <-bound:
			case <-time.After(patience):
				check(errors.New("pods are left unbound"))
			}
		}
	}

	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	sched := start(ctx, client)
	decisions := &durations{ObserverMetric: metrics.SchedulingAlgorithmLatency.ObserverMetric}
	metrics.SchedulingAlgorithmLatency.ObserverMetric = decisions
	go sched.Run(ctx)
	place(w.First)
	decisions.take()
	// The garbage of the set-up is not the scheduler's.
	goruntime.GC()

	if path := os.Getenv("CPU_PROFILE"); path != "" {
		check(pprof.StartCPUProfile(must(os.Create(path))))
		defer pprof.StopCPUProfile()
	}
	began := time.Now()
	place(w.Measured...)
	rate := float64(len(w.Measured)) / time.Since(began).Seconds()
	seconds := decisions.take()
	slices.Sort(seconds)
	return rate, seconds[int(math.Ceil(0.99*float64(len(seconds))))-1]
}

// acceptBindings lets a binding set the pod's node, and tells of each.
func acceptBindings(client *fake.Clientset, most int) <-chan struct{} {
	bound := make(chan struct{}, most)
	client.PrependReactor("create", "pods", func(action clienttesting.Action) (bool, runtime.Object, error) {
		binding := action.(clienttesting.CreateAction).GetObject().(*v1.Binding)
		pod := must(client.Tracker().Get(action.GetResource(), binding.Namespace, binding.Name)).(*v1.Pod)
		if pod.Spec.NodeName != "" {
			check(errors.New(pod.Name + " is bound twice"))
		}
		pod.Spec.NodeName, pod.Status.NominatedNodeName = binding.Target.Name, ""
		check(client.Tracker().Update(action.GetResource(), pod, pod.Namespace))
		bound <- struct{}{}
		return true, binding, nil
	})
	return bound
}

// durations stands in for a histogram whose buckets are too coarse, and keeps every value.
type durations struct {
	basemetrics.ObserverMetric
	lock    sync.Mutex
	seconds []float64
}

func (d *durations) Observe(seconds float64) {
	d.lock.Lock()
	defer d.lock.Unlock()
	d.seconds = append(d.seconds, seconds)
}

func (d *durations) take() []float64 {
	d.lock.Lock()
	defer d.lock.Unlock()
	taken := d.seconds
	d.seconds = nil
	return taken
}
