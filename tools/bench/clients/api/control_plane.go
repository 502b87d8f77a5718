package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"
	"k8s.io/client-go/util/keyutil"
)

const startTimeout = 2 * time.Minute

// A controlPlane is one pintle server as `pintle init` sets it up, or kube-apiserver with its etcd and controllers.
type controlPlane struct {
	name string
	// Both share the directory, because upstream uses pintle's CA and administrator.
	directory string
	processes []*exec.Cmd
	config    *rest.Config
}

func (p *controlPlane) path(name string) string {
	return filepath.Join(p.directory, name)
}

func (p *controlPlane) startPintle(ctx context.Context, program string) error {
	initialize := command(program, "init", "--name=s1", "--server=s1=127.0.0.1", "--directory="+p.path("etc"), "--data-dir="+p.path("pintle"))
	if output, err := initialize.CombinedOutput(); err != nil {
		return fmt.Errorf("pintle init: %w\n%s", err, output)
	}
	if err := p.start(program, "server", "--config="+p.path("etc/server.yaml")); err != nil {
		return err
	}
	return p.waitUntilReady(ctx, p.path("etc/admin.kubeconfig"))
}

func (p *controlPlane) startUpstream(ctx context.Context, programs, etcd string) error {
	const client, peer = "http://127.0.0.1:3379", "http://127.0.0.1:3380"
	err := p.start(etcd,
		"--data-dir="+p.path("etcd"),
		"--listen-client-urls="+client,
		"--advertise-client-urls="+client,
		"--listen-peer-urls="+peer,
		"--initial-advertise-peer-urls="+peer,
		"--initial-cluster=default="+peer,
		fmt.Sprintf("--quota-backend-bytes=%d", int64(8)<<30),
		"--log-level=error",
	)
	if err != nil {
		return err
	}

	signingKey := p.path("upstream-sa.key")
	if err := writeSigningKey(signingKey); err != nil {
		return err
	}
	err = p.start(filepath.Join(programs, "kube-apiserver"),
		"--etcd-servers="+client,
		"--bind-address=127.0.0.1",
		"--secure-port=7443",
		// Without these, kube-apiserver needs a default route, and an address that is not loopback.
		"--advertise-address=127.0.0.1",
		"--endpoint-reconciler-type=none",
		"--cert-dir="+p.path("upstream"),
		"--client-ca-file="+p.path("etc/pki/ca.crt"),
		"--service-account-issuer=https://kubernetes.default.svc",
		"--service-account-key-file="+signingKey,
		"--service-account-signing-key-file="+signingKey,
		"--service-cluster-ip-range=10.96.0.0/16",
		"--authorization-mode=Node,RBAC",
	)
	if err != nil {
		return err
	}

	kubeconfig := p.path("upstream.kubeconfig")
	if err := p.writeKubeconfig(kubeconfig, "https://127.0.0.1:7443", p.path("upstream/apiserver.crt")); err != nil {
		return err
	}
	if err := p.waitUntilReady(ctx, kubeconfig); err != nil {
		return err
	}
	return p.start(filepath.Join(programs, "kube-controller-manager"),
		"--kubeconfig="+kubeconfig,
		"--service-account-private-key-file="+signingKey,
		"--root-ca-file="+p.path("etc/pki/ca.crt"),
		"--use-service-account-credentials",
		"--leader-elect=false",
		"--secure-port=0",
	)
}

// writeSigningKey writes a key for ServiceAccount tokens. Upstream cannot read pintle's.
func writeSigningKey(path string) error {
	key, err := keyutil.MakeEllipticPrivateKeyPEM()
	if err != nil {
		return err
	}
	return keyutil.WriteKey(path, key)
}

// writeKubeconfig writes that of pintle's administrator, for another server.
func (p *controlPlane) writeKubeconfig(path, server, caFile string) error {
	kubeconfig, err := clientcmd.LoadFromFile(p.path("etc/admin.kubeconfig"))
	if err != nil {
		return err
	}
	for _, cluster := range kubeconfig.Clusters {
		cluster.Server = server
		cluster.CertificateAuthority = caFile
		cluster.CertificateAuthorityData = nil
	}
	return clientcmd.WriteToFile(*kubeconfig, path)
}

// command keeps the user's environment variables from configuring the program.
func command(program string, arguments ...string) *exec.Cmd {
	cmd := exec.Command(program, arguments...)
	cmd.Env = slices.DeleteFunc(os.Environ(), func(variable string) bool {
		return strings.HasPrefix(variable, "ETCD") || strings.HasPrefix(variable, "PINTLE_")
	})
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	return cmd
}

func (p *controlPlane) start(program string, arguments ...string) error {
	logFile, err := os.OpenFile(p.path(p.name+".log"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	defer logFile.Close()

	process := command(program, arguments...)
	process.Stdout = logFile
	process.Stderr = logFile
	if err := process.Start(); err != nil {
		return err
	}
	p.processes = append(p.processes, process)
	return nil
}

func (p *controlPlane) waitUntilReady(ctx context.Context, kubeconfig string) error {
	log.Printf("waiting for %s", p.name)
	err := retry(ctx, func(ctx context.Context) error {
		// kube-apiserver writes the CA file only when it starts.
		config, err := clientcmd.BuildConfigFromFlags("", kubeconfig)
		if err != nil {
			return err
		}
		client, err := connect(config)
		if err != nil {
			return err
		}
		p.config = config
		return client.rest.Get().AbsPath("/readyz").Do(ctx).Error()
	})
	if err != nil {
		logged, _ := os.ReadFile(p.path(p.name + ".log"))
		return fmt.Errorf("it is not ready: %w\n%s", err, logged)
	}
	return nil
}

// retry returns the last error once the start has timed out.
func retry(ctx context.Context, attempt func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	for {
		err := attempt(ctx)
		if err == nil || ctx.Err() != nil {
			return err
		}
		time.Sleep(100 * time.Millisecond)
	}
}

// pids includes child processes, such as pintle's collector.
func (p *controlPlane) pids() []int {
	var pids []int
	for _, process := range p.processes {
		pids = append(pids, process.Process.Pid)

		// The pattern is valid, and a thread that has ended has no children.
		lists, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/children", process.Process.Pid))
		for _, list := range lists {
			children, _ := os.ReadFile(list)
			for child := range strings.FieldsSeq(string(children)) {
				if pid, err := strconv.Atoi(child); err == nil {
					pids = append(pids, pid)
				}
			}
		}
	}
	return pids
}

func (p *controlPlane) stop() {
	for _, process := range p.processes {
		// It may have exited already, and a killed process always reports an error.
		_ = process.Process.Kill()
		_ = process.Wait()
	}
}
