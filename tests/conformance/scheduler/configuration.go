// A random KubeSchedulerConfiguration with one profile; two in five are the default.

package main

var (
	scoring = []string{
		"TaintToleration", "NodeAffinity", "NodeResourcesFit", "PodTopologySpread", "InterPodAffinity",
		"NodeResourcesBalancedAllocation", "ImageLocality",
	}
	filtering = []string{
		"NodeUnschedulable", "TaintToleration", "NodeAffinity", "NodePorts", "NodeResourcesFit", "VolumeRestrictions",
		"NodeVolumeLimits", "VolumeZone", "PodTopologySpread", "InterPodAffinity",
	}
)

func (c *cluster) configuration() m {
	whole := m{"apiVersion": "kubescheduler.config.k8s.io/v1", "kind": "KubeSchedulerConfiguration"}
	if c.chance(40) {
		return whole
	}
	arguments := l{}
	give := func(percent int, plugin string, args m) {
		if c.chance(percent) {
			arguments = append(arguments, m{"name": plugin, "args": args})
		}
	}
	give(60, "NodeResourcesFit", c.fitArguments())
	give(30, "NodeResourcesBalancedAllocation", m{"resources": c.weightedResources(1)})
	give(25, "NodeAffinity", m{"addedAffinity": c.nodeAffinity(50)})
	give(35, "PodTopologySpread", m{"defaultingType": "List", "defaultConstraints": pick(c, nil, c.constraints(nil), c.constraints(nil))})
	give(35, "InterPodAffinity", m{"hardPodAffinityWeight": pick(c, 0, 1, 30, 100), "ignorePreferredTermsOfExistingPods": c.chance(40)})
	whole["profiles"] = l{m{"schedulerName": "default-scheduler", "plugins": c.plugins(), "pluginConfig": arguments}}
	return whole
}

func (c *cluster) plugins() m {
	weighted := func() l {
		all := l{}
		for _, name := range some(c, scoring...) {
			all = append(all, m{"name": name, "weight": c.IntN(10)})
		}
		return all
	}
	one := func(among ...string) l { return l{m{"name": pick(c, among...)}} }
	everywhere, filter, score := m{}, m{}, m{}
	c.maybe(25, everywhere, "enabled", weighted())
	c.maybe(20, filter, "disabled", one(filtering...))
	// A plugin that is named here comes first, and so gives its reasons first.
	c.maybe(15, filter, "enabled", one(filtering...))
	c.maybe(30, score, "enabled", weighted())
	c.maybe(25, score, "disabled", one("*", pick(c, scoring...), pick(c, scoring...)))
	if filter["enabled"] == nil && score["enabled"] == nil {
		// A plugin that is named at a later point would miss what its PreFilter or PreScore notes.
		c.maybe(40, everywhere, "disabled", one(pick(c, scoring...), pick(c, filtering...), "DefaultPreemption"))
	}
	return m{"multiPoint": everywhere, "filter": filter, "score": score}
}

func (c *cluster) fitArguments() m {
	strategy := m{"type": pick(c, "LeastAllocated", "MostAllocated", "RequestedToCapacityRatio")}
	c.maybe(65, strategy, "resources", c.weightedResources(5))
	if strategy["type"] == "RequestedToCapacityRatio" {
		shape := l{}
		for used := pick(c, 0, 0, 15); used <= 100; used += c.between(20, 100) {
			shape = append(shape, m{"utilization": used, "score": c.IntN(11)})
		}
		strategy["requestedToCapacityRatio"] = m{"shape": shape}
	}
	args := m{"scoringStrategy": strategy}
	c.maybe(12, args, "ignoredResources", l{gpu})
	c.maybe(12, args, "ignoredResourceGroups", l{"example.com"})
	return args
}

func (c *cluster) weightedResources(heaviest int) l {
	all := l{}
	for _, name := range some(c, "cpu", "memory", "ephemeral-storage", gpu, hugePages) {
		all = append(all, m{"name": name, "weight": c.between(1, heaviest)})
	}
	return all
}
