package hook

import (
	"context"
	"fmt"
	"slices"
	"time"
)

// A controller is one that the test has started. It runs until its context ends.
type controller struct {
	// Its Go type, or its name in kube-controller-manager. The launcher translates it.
	name string
	ctx  context.Context
}

// Run replaces `go upstream.Run(ctx, ...)`. It takes effect with Apply, so that several controllers share a restart.
func Run(upstream any, ctx context.Context, _ ...any) {
	name, isName := upstream.(string)
	if !isName {
		name = fmt.Sprintf("%T", upstream)
	}
	current.lock.Lock()
	defer current.lock.Unlock()
	current.controllers = append(current.controllers, controller{name, ctx})
	current.running = nil // A controller that is started again must have forgotten its state.
}

// Apply returns when pintle runs the controllers that the test has started.
func Apply() {
	current.applyControllers()
}

// StopAll stops the controllers before the test's next write.
func StopAll() {
	current.lock.Lock()
	defer current.lock.Unlock()
	current.controllers = nil
}

// A Manager stands in for a kube-controller-manager.
type Manager struct {
	TearDownFn func()
}

// StartManager replaces StartTestServerOrDie of kube-controller-manager's testing package.
func StartManager(_ any, ctx context.Context, flags []string) Manager {
	ctx, cancel := context.WithCancel(ctx)
	Run(flagValues(flags)["controllers"], ctx)
	Apply()
	return Manager{cancel}
}

// Ignore replaces a call, and keeps its arguments in use for the compiler.
func Ignore(...any) {}

// Pause replaces a wait for a controller's internal state, which cannot be seen from outside pintle.
func Pause() bool {
	time.Sleep(3 * time.Second)
	return true
}

// applyControllers restarts the server if it runs other controllers than the test wants.
func (s *server) applyControllers() {
	s.lock.RLock()
	isCurrent := slices.Equal(s.wanted(), s.running)
	s.lock.RUnlock()
	if isCurrent {
		return
	}

	s.lock.Lock()
	defer s.lock.Unlock()
	wanted := s.wanted()
	if s.stopped || slices.Equal(wanted, s.running) {
		return
	}
	s.launcher.call(wanted)
	s.running = wanted
	s.restarts++
}

func (s *server) wanted() []string {
	names := []string{}
	for _, controller := range s.controllers {
		if controller.ctx.Err() == nil {
			names = append(names, controller.name)
		}
	}
	return names
}
