// What upstream's plugins say of a case: PreFilter, Filter on every node, then PreScore and Score, or the choice of victims.
//
// Always holds: the scheduler is made from the case's configuration and filled by its own informers, as kube-scheduler is.

package main

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"

	v1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/util/sets"
	"k8s.io/client-go/kubernetes/fake"
	"k8s.io/klog/v2"
	fwk "k8s.io/kube-scheduler/framework"
	"k8s.io/kubernetes/pkg/scheduler"
	"k8s.io/kubernetes/pkg/scheduler/apis/config"
	configscheme "k8s.io/kubernetes/pkg/scheduler/apis/config/scheme"
	configvalidation "k8s.io/kubernetes/pkg/scheduler/apis/config/validation"
	"k8s.io/kubernetes/pkg/scheduler/backend/cache"
	"k8s.io/kubernetes/pkg/scheduler/framework"
	"k8s.io/kubernetes/pkg/scheduler/framework/plugins/defaultpreemption"
)

// judgedCase is one line of output.
type judgedCase struct {
	Number        int              `json:"number"`
	Configuration m                `json:"configuration"`
	Objects       []runtime.Object `json:"objects"`
	Pod           *v1.Pod          `json:"pod"`
	Verdicts      verdicts         `json:"verdicts"`
}

type verdicts struct {
	// The rejection before any node is looked at.
	Outright *rejection `json:"outright,omitempty"`
	// By node.
	Rejected map[string]*rejection `json:"rejected"`
	// By node that fits and by plugin, with weights.
	Points     map[string]map[string]int64 `json:"points"`
	Preemption *preemption                 `json:"preemption,omitempty"`
}

type rejection struct {
	// Empty where the framework speaks for the plugins that name nodes.
	Plugin       string   `json:"plugin"`
	Reasons      []string `json:"reasons"`
	Unresolvable bool     `json:"unresolvable"`
}

type preemption struct {
	Node       string   `json:"node"`
	Victims    []string `json:"victims"`
	Violations int64    `json:"violations"`
}

func judged(number, seed int) judgedCase {
	objects, pod, configuration := generate(number, seed)
	found, err := judge(objects, pod, configuration)
	if err != nil {
		check(fmt.Errorf("case %d: %w", number, err))
	}
	return judgedCase{number, configuration, objects, pod, found}
}

func judge(objects []runtime.Object, pod *v1.Pod, configuration m) (verdicts, error) {
	found := verdicts{Rejected: map[string]*rejection{}, Points: map[string]map[string]int64{}}
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	sched := start(ctx, fake.NewSimpleClientset(objects...), scheduler.WithProfiles(profiles(configuration)...))
	defer sched.SchedulingQueue.Close()
	plugins := sched.Profiles[v1.DefaultSchedulerName]
	snapshot := plugins.SnapshotSharedLister().(*cache.Snapshot)
	check(sched.Cache.UpdateSnapshot(klog.Background(), snapshot))

	state := framework.NewCycleState()
	only, outright, naming := plugins.RunPreFilterPlugins(ctx, state, pod)
	if !outright.IsSuccess() && !outright.IsRejected() {
		return found, outright.AsError()
	}
	var fitting, crowded []fwk.NodeInfo
	for _, node := range must(snapshot.List()) {
		name, status := node.Node().Name, outright
		if status.IsSuccess() && !only.AllNodes() && !only.NodeNames.Has(name) {
			status = fwk.NewStatus(fwk.UnschedulableAndUnresolvable, fmt.Sprint("node(s) didn't satisfy plugin(s) ", sets.List(naming)))
		} else if status.IsSuccess() {
			status = plugins.RunFilterPluginsWithNominatedPods(ctx, state, pod, node)
		}
		switch {
		case status.IsSuccess():
			fitting = append(fitting, node)
		case !status.IsRejected():
			return found, status.AsError()
		case outright.IsSuccess():
			found.Rejected[name] = rejectionOf(status)
		default:
			found.Outright = rejectionOf(status)
		}
		if status.Code() == fwk.Unschedulable {
			crowded = append(crowded, node)
		}
	}
	var err error
	if len(fitting) > 0 {
		found.Points, err = points(ctx, plugins, state, pod, fitting)
	} else if len(crowded) > 0 {
		found.Preemption = preempt(ctx, plugins, state, pod, crowded)
	}
	return found, err
}

func profiles(configuration m) []config.KubeSchedulerProfile {
	decoded := must(runtime.Decode(configscheme.Codecs.UniversalDecoder(), must(json.Marshal(configuration))))
	whole := decoded.(*config.KubeSchedulerConfiguration)
	whole.APIVersion = configuration["apiVersion"].(string)
	check(configvalidation.ValidateKubeSchedulerConfiguration(whole))
	return whole.Profiles
}

func rejectionOf(status *fwk.Status) *rejection {
	return &rejection{status.Plugin(), status.Reasons(), status.Code() == fwk.UnschedulableAndUnresolvable}
}

func points(ctx context.Context, plugins framework.Framework, state fwk.CycleState, pod *v1.Pod, nodes []fwk.NodeInfo) (map[string]map[string]int64, error) {
	if status := plugins.RunPreScorePlugins(ctx, state, pod, nodes); !status.IsSuccess() {
		return nil, status.AsError()
	}
	scores, status := plugins.RunScorePlugins(ctx, state, pod, nodes)
	all := map[string]map[string]int64{}
	for at, node := range scores {
		// Without any plugin that scores, the result has no names.
		name := nodes[at].Node().Name
		all[name] = map[string]int64{}
		for _, score := range node.Scores {
			all[name][score.Name] = score.Score
		}
	}
	return all, status.AsError()
}

// preempt is DefaultPreemption up to its choice; PostFilter would go on to delete the victims.
func preempt(ctx context.Context, plugins framework.Framework, state fwk.CycleState, pod *v1.Pod, nodes []fwk.NodeInfo) *preemption {
	for _, plugin := range plugins.EnqueueExtensions() {
		plugin, ok := plugin.(*defaultpreemption.DefaultPreemption)
		if !ok {
			continue
		}
		if allowed, _ := plugin.PodEligibleToPreemptOthers(ctx, pod, nil); !allowed {
			break
		}
		budgets := must(plugin.Evaluator.PdbLister.List(labels.Everything()))
		offset, wanted := plugin.GetOffsetAndNumCandidates(int32(len(nodes)))
		// The error is of single nodes, which upstream passes over too.
		candidates, _, _ := plugin.Evaluator.DryRunPreemption(ctx, state, pod, nodes, budgets, offset, wanted)
		best := plugin.Evaluator.SelectCandidate(ctx, candidates)
		if best == nil {
			break
		}
		chosen := &preemption{Node: best.Name(), Violations: best.Victims().NumPDBViolations}
		for _, victim := range best.Victims().Pods {
			chosen.Victims = append(chosen.Victims, victim.Name)
		}
		slices.Sort(chosen.Victims)
		return chosen
	}
	return nil
}
