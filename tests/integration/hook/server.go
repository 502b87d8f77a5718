// Package hook stands in for what upstream's integration tests start in their own process: the API server, and controllers.
// overlay.py redirects the tests' calls here. launcher.py, a child process, configures and runs `pintle server`.
package hook

import (
	"context"
	"encoding/pem"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"k8s.io/apimachinery/pkg/util/wait"
	"k8s.io/apiserver/pkg/authentication/request/union"
	"k8s.io/apiserver/pkg/authorization/authorizerfactory"
	genericserver "k8s.io/apiserver/pkg/server"
	"k8s.io/apiserver/pkg/storage/storagebackend"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"
	"k8s.io/kubernetes/cmd/kube-apiserver/app/options"
	servertesting "k8s.io/kubernetes/cmd/kube-apiserver/app/testing"
	"k8s.io/kubernetes/pkg/controlplane"
	"k8s.io/kubernetes/test/integration/framework"
)

// Tests become another user by replacing the bearer token. The proxy exchanges this one for an administrator's certificate.
const adminToken = "integration-admin"

const storagePrefix = "registry"

// Main runs the tests of the package that the environment names.
func Main(packages map[string][]testing.InternalTest) {
	timeout, err := time.ParseDuration(os.Getenv("INTEGRATION_WAIT"))
	must(err)
	wait.ForeverTestTimeout = timeout
	testing.Main(regexp.MatchString, packages[os.Getenv("INTEGRATION_PACKAGE")], nil, nil)
}

// Replace returns our function, and makes the compiler check that it has the signature of upstream's.
func Replace[F any](_, ours F) F {
	return ours
}

// StartWithFlags replaces StartTestServerOrDie of kube-apiserver's testing package.
func StartWithFlags(t testing.TB, _ *servertesting.TestServerInstanceOptions, flags []string, storage *storagebackend.Config) *servertesting.TestServer {
	// Tests build keys from the prefix, which is fixed in pintle. Its first value still tells which servers share data.
	name, _ := storageNames.LoadOrStore(storage, storage.Prefix)
	storage.Prefix = storagePrefix
	s := start(t, flags, name.(string), defaultConfig())

	etcd, _, err := servertesting.GetEtcdClients(storagebackend.TransportConfig{
		ServerList:    []string{s.addresses.Store},
		TrustedCAFile: pki("ca.crt"),
		CertFile:      pki("admin.crt"),
		KeyFile:       pki("admin.key"),
	})
	must(err)
	t.Cleanup(func() { etcd.Close() })
	return &servertesting.TestServer{ClientConfig: s.client, TearDownFn: s.stop, TmpDir: t.TempDir(), EtcdClient: etcd, EtcdStoragePrefix: storagePrefix}
}

var storageNames sync.Map

// StartWithSetup replaces StartTestServer of the integration framework.
func StartWithSetup(_ context.Context, t testing.TB, setup framework.TestServerSetup) (kubernetes.Interface, *rest.Config, framework.TearDownFunc) {
	opts := options.NewServerRunOptions()
	opts.Authorization.Modes = []string{"Node", "RBAC"}
	opts.ServiceAccountSigningKeyFile = pki("sa.key")
	opts.Etcd.StorageConfig = *framework.SharedEtcd()
	if setup.ModifyServerRunOptions != nil {
		setup.ModifyServerRunOptions(opts)
	}

	config := &controlplane.Config{}
	config.ControlPlane.Generic = defaultConfig()
	if setup.ModifyServerConfig != nil {
		setup.ModifyServerConfig(config)
	}

	flags := []string{
		"--disable-admission-plugins=" + strings.Join(opts.Admission.GenericAdmission.DisablePlugins, ","),
		"--authorization-mode=" + strings.Join(opts.Authorization.Modes, ","),
		"--authorization-policy-file=" + opts.Authorization.PolicyFile,
		"--token-auth-file=" + opts.Authentication.TokenFile.TokenFile,
		"--audit-policy-file=" + opts.Audit.PolicyFile,
		"--audit-log-path=" + opts.Audit.LogOptions.Path,
	}
	s := start(t, flags, opts.Etcd.StorageConfig.Prefix, config.ControlPlane.Generic)
	return kubernetes.NewForConfigOrDie(s.client), s.client, s.stop
}

// defaultConfig has the fields that tests wrap or replace. The authorizer is never asked: pintle's own decides.
func defaultConfig() *genericserver.Config {
	config := &genericserver.Config{LoopbackClientConfig: &rest.Config{BearerToken: adminToken}}
	config.Authentication.Authenticator = union.New()
	config.Authorization.Authorizer = authorizerfactory.NewAlwaysDenyAuthorizer()
	return config
}

// A server is one `pintle server` behind its proxy.
type server struct {
	config    *genericserver.Config
	client    *rest.Config
	launcher  *launcher
	addresses addresses
	stop      func()

	admin     *http.Transport
	anonymous *http.Transport

	// A request holds the read lock, and a restart the write lock. It guards the fields below.
	lock        sync.RWMutex
	controllers []controller
	running     []string
	restarts    int
	stopped     bool
}

// The server that was started last, to which new controllers belong. The runner lets only one subtest run at a time.
var current *server

func start(t testing.TB, flags []string, storage string, config *genericserver.Config) *server {
	s := &server{config: config, launcher: startLauncher(), admin: transport("admin"), anonymous: transport("")}
	webhooks := httptest.NewTLSServer(webhookHandler(config, flagValues(flags)["token-auth-file"]))
	ca := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: webhooks.Certificate().Raw})
	s.addresses = s.launcher.call(map[string]any{
		"test":      t.Name(),
		"flags":     flagValues(flags),
		"storage":   storage,
		"admission": fmt.Sprintf("%T", config.AdmissionControl),
		"webhooks":  webhooks.URL,
		"ca":        ca,
	})

	proxy := httptest.NewUnstartedServer(s.proxy())
	proxy.EnableHTTP2 = true
	proxy.StartTLS()
	s.client = &rest.Config{Host: proxy.URL, BearerToken: config.LoopbackClientConfig.BearerToken, QPS: -1}
	s.client.CAData = ca
	s.client.ContentType = "application/vnd.kubernetes.protobuf"

	s.stop = sync.OnceFunc(func() {
		s.lock.Lock()
		s.stopped = true
		s.launcher.stop()
		s.lock.Unlock()
		proxy.Config.Close()
		webhooks.Config.Close()
	})
	t.Cleanup(s.stop)
	current = s
	return s
}

// flagValues reads `--name=value`, `--name value` and `--name`.
func flagValues(flags []string) map[string]string {
	values := map[string]string{}
	for i, flag := range flags {
		flag, isFlag := strings.CutPrefix(flag, "--")
		name, value, hasValue := strings.Cut(flag, "=")
		switch {
		case !isFlag:
		case hasValue:
			values[name] = value
		case i+1 < len(flags) && !strings.HasPrefix(flags[i+1], "--"):
			values[name] = flags[i+1]
		default:
			values[name] = "true"
		}
	}
	return values
}

func pki(name string) string {
	return filepath.Join(os.Getenv("INTEGRATION_PKI"), name)
}

// must exits with a status of its own, so that a control run cannot take a broken harness for a failed test.
func must(err error) {
	if err != nil {
		fmt.Println("hook:", err)
		os.Exit(3)
	}
}
