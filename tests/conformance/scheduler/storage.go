// Random storage: classes, drivers with their limits and capacities, volumes, claims, and disks that pods name themselves.
//
// Always holds: no two free volumes have the same size, so that upstream's match of claims and volumes has no tie.

package main

import (
	"fmt"
	"slices"

	v1 "k8s.io/api/core/v1"
)

const (
	plainDriver = "plain.example.com"
	// This driver publishes its capacity.
	measuredDriver = "measured.example.com"
)

func (c *cluster) addStorage() {
	class := func(name, provisioner, mode string) {
		fields := m{"provisioner": provisioner, "volumeBindingMode": mode}
		c.maybe(40, fields, "allowedTopologies", l{m{"matchLabelExpressions": l{m{"key": zoneKey, "values": some(c, zones...)}}}})
		c.add("StorageClass", meta("", name), fields)
	}
	class("now", plainDriver, "Immediate")
	class("late", plainDriver, "WaitForFirstConsumer")
	class("measured", measuredDriver, "WaitForFirstConsumer")
	class("local", "kubernetes.io/no-provisioner", "WaitForFirstConsumer")
	c.add("CSIDriver", meta("", measuredDriver), m{"spec": m{"storageCapacity": c.chance(85)}})
	for _, zone := range some(c, zones...) {
		fields := m{"storageClassName": "measured", "nodeTopology": m{"matchLabels": m{zoneKey: zone}}}
		c.maybe(90, fields, "capacity", pick(c, "2Gi", "100Gi"))
		c.maybe(30, fields, "maximumVolumeSize", pick(c, "1Gi", "6Gi"))
		c.add("CSIStorageCapacity", meta(namespaces[0], c.name("capacity")), fields)
	}
	for _, node := range c.nodes {
		c.addStorageOf(node)
	}
}

func (c *cluster) addStorageOf(node string) {
	drivers := l{}
	for _, name := range []string{plainDriver, measuredDriver} {
		driver := m{"name": name, "nodeID": node}
		c.maybe(75, driver, "allocatable", m{"count": c.between(1, 4)})
		if c.chance(85) {
			drivers = append(drivers, driver)
		}
	}
	if c.chance(90) {
		c.add("CSINode", meta("", node), m{"spec": m{"drivers": drivers}})
	}
	for range pick(c, 0, 1, 1, 2) {
		metadata := meta("", c.name("volume"))
		metadata["labels"] = m{"speed": pick(c, "fast", "slow")}
		spec := m{
			"storageClassName": pick(c, "local", "local", "local", "late"),
			"capacity":         m{"storage": fmt.Sprint(pick(c, 1, 4, 10)<<30 + c.serial)},
			"accessModes":      pick(c, l{"ReadWriteOnce"}, l{"ReadWriteOnce", "ReadWriteMany"}, l{"ReadWriteOncePod"}),
			"local":            m{"path": "/disk"},
			"nodeAffinity":     within(hostKey, node),
		}
		c.maybe(10, spec, "volumeMode", "Block")
		c.add("PersistentVolume", metadata, m{"spec": spec, "status": m{"phase": pick(c, "Available", "Available", "Available", "Released")}})
	}
	if c.chance(15) {
		// A volume that is still attached though its pod is gone.
		volume, driver := c.addBoundVolume(namespaces[0], "gone", l{"ReadWriteOnce"})
		spec := m{"attacher": driver, "nodeName": node, "source": m{"persistentVolumeName": volume}}
		c.add("VolumeAttachment", meta("", c.name("attachment")), m{"spec": spec})
	}
}

func within(key string, values ...string) m {
	return m{"required": m{"nodeSelectorTerms": l{m{"matchExpressions": l{expression(key, "In", values...)}}}}}
}

// volume makes a volume of a pod, and adds what it refers to. Only a `pending` pod has claims that are not bound.
func (c *cluster) volume(pod m, pending bool) m {
	name, namespace, readOnly := c.name("data"), pod["namespace"].(string), c.chance(40)
	if c.chance(c.inline) {
		return pick(c,
			m{"name": name, "gcePersistentDisk": m{"pdName": pick(c, "one", "two"), "readOnly": readOnly}},
			m{"name": name, "awsElasticBlockStore": m{"volumeID": pick(c, "vol-1", "vol-2"), "readOnly": readOnly}},
			m{"name": name, "iscsi": m{"targetPortal": "10.0.0.9:3260", "iqn": "iqn.2001-04.com.example:" + pick(c, "a", "b"), "readOnly": readOnly}},
			m{"name": name, "rbd": m{"monitors": some(c, "m1:6789", "m2:6789"), "image": "disk", "pool": pick(c, "", "fast"), "readOnly": readOnly}},
			m{"name": name, "image": m{"reference": pick(c, images...).name}},
		)
	}
	claim := meta(namespace, c.name("claim"))
	known := c.claims[namespace]
	if pending {
		known = slices.Concat(known, c.ofOnePod[namespace])
	}
	switch {
	case len(known) > 0 && c.chance(c.shared):
		claim["name"] = pick(c, known...)
	case pending && c.chance(2):
		// The claim does not exist.
	case c.chance(10):
		claim = meta(namespace, fmt.Sprint(pod["name"], "-", name))
		owner := m{"apiVersion": "v1", "kind": "Pod", "name": pod["name"], "uid": pod["uid"], "controller": true}
		claim["ownerReferences"] = l{owner}
		if !pending || c.chance(90) {
			c.addClaim(claim, pending)
		}
		template := m{"accessModes": l{"ReadWriteOnce"}, "resources": m{"requests": m{"storage": "1Gi"}}}
		return m{"name": name, "ephemeral": m{"volumeClaimTemplate": m{"spec": template}}}
	default:
		mode := c.addClaim(claim, pending)
		if !pending {
			among := map[bool]map[string][]string{true: c.ofOnePod, false: c.claims}[mode == "ReadWriteOncePod"]
			among[namespace] = append(among[namespace], claim["name"].(string))
		}
	}
	return m{"name": name, "persistentVolumeClaim": m{"claimName": claim["name"]}}
}

// addClaim returns the claim's access mode.
func (c *cluster) addClaim(metadata m, pending bool) any {
	modes := l{pick(c, "ReadWriteOnce", "ReadWriteOnce", "ReadWriteMany", "ReadWriteOncePod")}
	spec := m{"accessModes": modes, "resources": m{"requests": m{"storage": pick(c, "1Gi", "1Gi", "3Gi", "8Gi")}}}
	phase := "Pending"
	if pending && c.chance(55) {
		spec["storageClassName"] = pick(c, "late", "late", "measured", "measured", "local", "local", "local", pick(c, "now", ""))
		if spec["storageClassName"] == "local" {
			c.maybe(25, spec, "selector", m{"matchLabels": m{"speed": "fast"}})
		} else if spec["storageClassName"] != "measured" {
			c.maybe(10, metadata, "annotations", m{"volume.kubernetes.io/selected-node": pick(c, c.nodes...)})
		}
	} else {
		phase = "Bound"
		spec["storageClassName"] = "now"
		spec["volumeName"], _ = c.addBoundVolume(metadata["namespace"].(string), metadata["name"].(string), modes)
		metadata["annotations"] = m{"pv.kubernetes.io/bind-completed": "yes"}
		if pending && c.chance(4) {
			phase, spec["volumeName"] = pick(c, "Bound", "Lost"), "absent"
		}
	}
	if pending && c.chance(2) {
		metadata["deletionTimestamp"], metadata["finalizers"] = moment(9000), l{"kubernetes.io/pvc-protection"}
	}
	c.add("PersistentVolumeClaim", metadata, m{"spec": spec, "status": m{"phase": phase}})
	return modes[0]
}

// addBoundVolume adds the volume of a claim and returns its name and its driver.
func (c *cluster) addBoundVolume(namespace, claim string, modes l) (string, string) {
	name := c.name("volume")
	metadata := meta("", name)
	c.maybe(30, metadata, "labels", pick(c,
		m{zoneKey: pick(c, zones...)},
		m{zoneKey: zones[0] + "__" + zones[1]},
		m{regionKey: regions[0]},
		m{v1.LabelFailureDomainBetaZone: pick(c, zones...)},
	))
	spec := m{
		"storageClassName": "now",
		"capacity":         m{"storage": "10Gi"},
		"accessModes":      modes,
		"claimRef":         m{"namespace": namespace, "name": claim, "uid": claim},
	}
	driver := pick(c, plainDriver, plainDriver, measuredDriver)
	spec["csi"] = m{"driver": driver, "volumeHandle": name}
	c.maybe(35, spec, "nodeAffinity", pick(c, within(zoneKey, some(c, zones...)...), within(hostKey, some(c, c.nodes...)...)))
	c.add("PersistentVolume", metadata, m{"spec": spec, "status": m{"phase": "Bound"}})
	return name, driver
}
