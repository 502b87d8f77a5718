package hook

import (
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
)

// A launcher is a process of launcher.py, which describes the messages.
type launcher struct {
	process   *exec.Cmd
	requests  io.WriteCloser
	responses *json.Decoder
}

// The URLs of a server.
type addresses struct {
	API   string
	Store string
}

func startLauncher() *launcher {
	process := exec.Command(os.Getenv("INTEGRATION_PYTHON"), os.Getenv("INTEGRATION_LAUNCHER"))
	process.Stderr = os.Stderr
	requests, err := process.StdinPipe()
	must(err)
	responses, err := process.StdoutPipe()
	must(err)
	must(process.Start())
	return &launcher{process, requests, json.NewDecoder(responses)}
}

// call returns when the server is ready.
func (l *launcher) call(request any) (response addresses) {
	must(json.NewEncoder(l.requests).Encode(request))
	if err := l.responses.Decode(&response); err != nil {
		must(fmt.Errorf("the launcher did not respond: %w", err))
	}
	return response
}

func (l *launcher) stop() {
	must(l.requests.Close())
	must(l.process.Wait())
}
