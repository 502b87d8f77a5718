package main

import (
	"context"
	"fmt"
	"math/rand/v2"

	"golang.org/x/sync/errgroup"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/intstr"
)

const (
	// Reads and patches have a namespace of their own, which creates do not make larger in the faster system.
	existing = "existing"
	created  = "created"
	// objectCount is the number of pods, and of ConfigMaps, that exist from the start.
	objectCount = 1000
)

func objectName(number int) string {
	return fmt.Sprintf("shop-%d", number)
}

func fill(ctx context.Context, plane *controlPlane) error {
	c, err := connect(plane.config)
	if err != nil {
		return err
	}
	for _, name := range []string{existing, created} {
		if err := createNamespace(ctx, c, name); err != nil {
			return err
		}
	}

	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(32)
	for number := range objectCount {
		group.Go(func() error {
			if _, err := c.pods(existing).Create(ctx, pod(objectName(number)), metav1.CreateOptions{}); err != nil {
				return err
			}
			_, err := c.configMaps(existing).Create(ctx, configMap(number), metav1.CreateOptions{})
			return err
		})
	}
	return group.Wait()
}

// createNamespace returns once pods can be created in it.
func createNamespace(ctx context.Context, c client, name string) error {
	namespace := &corev1.Namespace{ObjectMeta: metav1.ObjectMeta{Name: name}}
	if _, err := c.namespaces().Create(ctx, namespace, metav1.CreateOptions{}); err != nil {
		return err
	}
	return retry(ctx, func(ctx context.Context) error {
		_, err := c.serviceAccounts(name).Get(ctx, "default", metav1.GetOptions{})
		return err
	})
}

func metadata(name string) metav1.ObjectMeta {
	return metav1.ObjectMeta{
		Name: name,
		Labels: map[string]string{
			"app.kubernetes.io/name":       "shop",
			"app.kubernetes.io/instance":   "shop-production",
			"app.kubernetes.io/version":    "1.4.2",
			"app.kubernetes.io/managed-by": "Helm",
			"helm.sh/chart":                "shop-3.1.0",
		},
	}
}

// configMap has 1 KB of data, which differs from that of the others, or a list would compress to almost nothing.
func configMap(number int) *corev1.ConfigMap {
	random := rand.New(rand.NewPCG(uint64(number), 0))
	data := map[string]string{}
	for key := range 16 {
		data[fmt.Sprintf("setting-%d", key)] = fmt.Sprintf("https://backend.shop.svc.cluster.local/%016x", random.Uint64())
	}
	return &corev1.ConfigMap{ObjectMeta: metadata(objectName(number)), Data: data}
}

// pod is what a typical chart renders: an application and a sidecar, with probes, limits and volumes.
func pod(name string) *corev1.Pod {
	config := &corev1.ConfigMapVolumeSource{LocalObjectReference: corev1.LocalObjectReference{Name: "shop"}}
	return &corev1.Pod{
		ObjectMeta: metadata(name),
		Spec: corev1.PodSpec{
			// Upstream runs no scheduler here, so pintle's must not work either.
			SchedulerName: "none",
			Containers:    []corev1.Container{container("shop", 8080, 12), container("metrics", 9090, 4)},
			Volumes: []corev1.Volume{
				{Name: "config", VolumeSource: corev1.VolumeSource{ConfigMap: config}},
				{Name: "tmp", VolumeSource: corev1.VolumeSource{EmptyDir: &corev1.EmptyDirVolumeSource{}}},
			},
			SecurityContext: &corev1.PodSecurityContext{
				RunAsNonRoot:   new(true),
				FSGroup:        new(int64(1001)),
				SeccompProfile: &corev1.SeccompProfile{Type: corev1.SeccompProfileTypeRuntimeDefault},
			},
		},
	}
}

func container(name string, port int32, variables int) corev1.Container {
	podName := &corev1.EnvVarSource{FieldRef: &corev1.ObjectFieldSelector{FieldPath: "metadata.name"}}
	env := []corev1.EnvVar{{Name: "POD_NAME", ValueFrom: podName}}
	for number := range variables {
		env = append(env, corev1.EnvVar{Name: fmt.Sprintf("SHOP_SETTING_%d", number), Value: fmt.Sprintf("value-of-%s-%d", name, number)})
	}

	return corev1.Container{
		Name:           name,
		Image:          "registry.example/shop/" + name + ":1.4.2",
		Args:           []string{"--config=/etc/shop/config.yaml", "--log-format=json"},
		Env:            env,
		Ports:          []corev1.ContainerPort{{Name: name, ContainerPort: port}},
		LivenessProbe:  probe("/livez", name),
		ReadinessProbe: probe("/readyz", name),
		Resources:      corev1.ResourceRequirements{Requests: resources("100m", "128Mi"), Limits: resources("1", "512Mi")},
		VolumeMounts:   []corev1.VolumeMount{{Name: "config", MountPath: "/etc/shop", ReadOnly: true}, {Name: "tmp", MountPath: "/tmp"}},
		SecurityContext: &corev1.SecurityContext{
			AllowPrivilegeEscalation: new(false),
			ReadOnlyRootFilesystem:   new(true),
			Capabilities:             &corev1.Capabilities{Drop: []corev1.Capability{"ALL"}},
		},
	}
}

func probe(path, port string) *corev1.Probe {
	return &corev1.Probe{ProbeHandler: corev1.ProbeHandler{HTTPGet: &corev1.HTTPGetAction{Path: path, Port: intstr.FromString(port)}}}
}

func resources(cpu, memory string) corev1.ResourceList {
	return corev1.ResourceList{corev1.ResourceCPU: resource.MustParse(cpu), corev1.ResourceMemory: resource.MustParse(memory)}
}
