package main

import (
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/serializer"
	"k8s.io/client-go/gentype"
	"k8s.io/client-go/rest"
)

// A client is what client-go generates for the core group, without the clientset: that compiles every other group too.
type client struct {
	rest       *rest.RESTClient
	parameters runtime.ParameterCodec
}

// connect returns a client with client-go's defaults, which are protobuf, gzip and HTTP/2, but without its rate limit.
func connect(base *rest.Config) (client, error) {
	scheme := runtime.NewScheme()
	if err := corev1.AddToScheme(scheme); err != nil {
		return client{}, err
	}

	config := rest.CopyConfig(base)
	config.APIPath = "/api"
	config.GroupVersion = &corev1.SchemeGroupVersion
	config.NegotiatedSerializer = serializer.NewCodecFactory(scheme).WithoutConversion()
	config.UserAgent = "bench"
	config.QPS = -1

	restClient, err := rest.RESTClientFor(config)
	return client{rest: restClient, parameters: runtime.NewParameterCodec(scheme)}, err
}

type object[T any] interface {
	*T
	runtime.Object
	metav1.Object
}

type list[L any] interface {
	*L
	runtime.Object
}

func typed[T, L any, PT object[T], PL list[L]](c client, resource, namespace string) *gentype.ClientWithList[PT, PL] {
	newObject := func() PT { return new(T) }
	newList := func() PL { return new(L) }
	return gentype.NewClientWithList(resource, c.rest, c.parameters, namespace, newObject, newList, gentype.PrefersProtobuf[PT]())
}

func (c client) pods(namespace string) *gentype.ClientWithList[*corev1.Pod, *corev1.PodList] {
	return typed[corev1.Pod, corev1.PodList](c, "pods", namespace)
}

func (c client) configMaps(namespace string) *gentype.ClientWithList[*corev1.ConfigMap, *corev1.ConfigMapList] {
	return typed[corev1.ConfigMap, corev1.ConfigMapList](c, "configmaps", namespace)
}

func (c client) serviceAccounts(namespace string) *gentype.ClientWithList[*corev1.ServiceAccount, *corev1.ServiceAccountList] {
	return typed[corev1.ServiceAccount, corev1.ServiceAccountList](c, "serviceaccounts", namespace)
}

func (c client) namespaces() *gentype.ClientWithList[*corev1.Namespace, *corev1.NamespaceList] {
	return typed[corev1.Namespace, corev1.NamespaceList](c, "namespaces", "")
}
