package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strconv"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/tools/cache"

	"pintle.test/bench/internal/measure"
)

type workload struct {
	name    string
	clients int
	// start prepares one client. All share a connection, as the workers of a controller do.
	start func(ctx context.Context, c client, number int) (measure.Request, error)
}

// Creates come last, because they leave more objects in the faster system.
func workloads() []workload {
	return []workload{
		{"get a pod, 32 clients", 32, getPods},
		{"list a page of 200 pods, 4 clients", 4, listPods},
		{"list a page of 500 ConfigMaps, 4 clients", 4, listConfigMaps},
		{fmt.Sprintf("sync an informer of %d pods", objectCount), 1, syncInformers},
		{"patch a pod until an informer has it, 8 clients with an informer each", 8, patchPods},
		{"create a pod, 32 clients", 32, createPods},
	}
}

func (w workload) run(ctx context.Context, plane *controlPlane, duration time.Duration) (measure.Result, error) {
	ctx, cancel := context.WithTimeout(ctx, duration+measure.StallTimeout)
	defer cancel()

	c, err := connect(plane.config)
	if err != nil {
		return measure.Result{}, err
	}
	var requests []measure.Request
	for number := range w.clients {
		request, err := w.start(ctx, c, number)
		if err != nil {
			return measure.Result{}, err
		}
		requests = append(requests, request)
	}
	return measure.Run(ctx, plane.pids(), requests, duration)
}

func expect(what string, found, wanted int) error {
	if found != wanted {
		return fmt.Errorf("found %d %s instead of %d", found, what, wanted)
	}
	return nil
}

func getPods(ctx context.Context, c client, _ int) (measure.Request, error) {
	return func() error {
		found, err := c.pods(existing).Get(ctx, objectName(rand.IntN(objectCount)), metav1.GetOptions{})
		if err != nil {
			return err
		}
		return expect("containers", len(found.Spec.Containers), 2)
	}, nil
}

func listPods(ctx context.Context, c client, _ int) (measure.Request, error) {
	return func() error {
		page, err := c.pods(existing).List(ctx, metav1.ListOptions{Limit: 200})
		if err != nil {
			return err
		}
		return expect("pods", len(page.Items), 200)
	}, nil
}

func listConfigMaps(ctx context.Context, c client, _ int) (measure.Request, error) {
	return func() error {
		page, err := c.configMaps(existing).List(ctx, metav1.ListOptions{Limit: 500})
		if err != nil {
			return err
		}
		return expect("ConfigMaps", len(page.Items), 500)
	}, nil
}

func createPods(ctx context.Context, c client, _ int) (measure.Request, error) {
	template := pod("")
	template.GenerateName = "shop-"
	return func() error {
		stored, err := c.pods(created).Create(ctx, template, metav1.CreateOptions{})
		if err != nil {
			return err
		}
		return expect("containers", len(stored.Spec.Containers), 2)
	}, nil
}

// startInformer returns once the informer has every pod. It runs until the context ends.
func startInformer(ctx context.Context, c client, onUpdate func(*corev1.Pod)) error {
	listWatch := &cache.ListWatch{
		ListWithContextFunc: func(ctx context.Context, options metav1.ListOptions) (runtime.Object, error) {
			return c.pods(existing).List(ctx, options)
		},
		WatchFuncWithContext: c.pods(existing).Watch,
	}

	// HasSynced would be polled, and so round the time up.
	synced := make(chan struct{})
	added := 0
	handler := cache.ResourceEventHandlerFuncs{
		AddFunc: func(any) {
			added++
			if added == objectCount {
				close(synced)
			}
		},
		UpdateFunc: func(_, updated any) { onUpdate(updated.(*corev1.Pod)) },
	}
	_, informer := cache.NewInformerWithOptions(cache.InformerOptions{ListerWatcher: listWatch, ObjectType: &corev1.Pod{}, Handler: handler})
	go informer.RunWithContext(ctx)

	select {
	case <-synced:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("sync an informer: %w", ctx.Err())
	}
}

func syncInformers(ctx context.Context, c client, _ int) (measure.Request, error) {
	return func() error {
		ctx, stop := context.WithCancel(ctx)
		defer stop()
		return startInformer(ctx, c, func(*corev1.Pod) {})
	}, nil
}

func patchPods(ctx context.Context, c client, number int) (measure.Request, error) {
	name := objectName(number)
	steps := make(chan string, 1)
	err := startInformer(ctx, c, func(updated *corev1.Pod) {
		if updated.Name == name {
			steps <- updated.Labels["step"]
		}
	})
	if err != nil {
		return nil, err
	}

	return func() error {
		step := strconv.FormatUint(rand.Uint64(), 16)
		patch := fmt.Appendf(nil, `{"metadata":{"labels":{"step":%q}}}`, step)
		if _, err := c.pods(existing).Patch(ctx, name, types.StrategicMergePatchType, patch, metav1.PatchOptions{}); err != nil {
			return err
		}

		select {
		case seen := <-steps:
			if seen != step {
				return fmt.Errorf("the informer has step %q instead of %q", seen, step)
			}
			return nil
		case <-ctx.Done():
			return fmt.Errorf("wait for the informer: %w", ctx.Err())
		}
	}, nil
}
