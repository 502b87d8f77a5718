package hook

import (
	"bufio"
	"bytes"
	"encoding/json"
	"io"
	"log"
	"net/http"
	"net/http/httputil"
	"net/url"
	"path"
	"strconv"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/rest"
)

// proxy hides the server's restarts from the test: requests wait, and watches continue.
func (s *server) proxy() http.Handler {
	target, err := url.Parse(s.addresses.API)
	must(err)
	return &httputil.ReverseProxy{
		Rewrite:   func(request *httputil.ProxyRequest) { request.SetURL(target) },
		Transport: s,
		ErrorLog:  log.New(io.Discard, "", 0),
		ErrorHandler: func(response http.ResponseWriter, _ *http.Request, err error) {
			http.Error(response, err.Error(), http.StatusBadGateway)
		},
	}
}

func (s *server) RoundTrip(request *http.Request) (*http.Response, error) {
	// A controller that the test has stopped must not see its next write. The final cleanup is not worth a restart.
	isCleanup := request.Method == http.MethodDelete && path.Dir(request.URL.Path) == "/api/v1/namespaces"
	if request.Method != http.MethodGet && !isCleanup {
		s.applyControllers()
	}

	isWatch := request.URL.Query().Get("watch") == "true" || strings.Contains(request.URL.Path, "/v1/watch/")
	if isWatch {
		request.Header.Set("Accept", strings.ReplaceAll(request.Header.Get("Accept"), "vnd.kubernetes.protobuf", "json"))
		request.Header.Del("Accept-Encoding")
	}

	s.lock.RLock()
	defer s.lock.RUnlock()
	response, err := s.send(request)
	if err != nil {
		return nil, err
	}

	body := response.Body
	if isWatch && response.StatusCode == http.StatusOK {
		reader, writer := io.Pipe()
		response.Body = reader
		go s.relayWatch(request, body, writer, s.restarts)
		return response, nil
	}

	defer body.Close()
	content, err := io.ReadAll(body)
	response.Body = io.NopCloser(bytes.NewReader(content))
	return response, err
}

func (s *server) send(request *http.Request) (*http.Response, error) {
	request = request.Clone(request.Context())
	credentials := request.Header.Get("Authorization")
	if credentials == "Bearer "+adminToken {
		request.Header.Del("Authorization")
		return s.admin.RoundTrip(request)
	}

	// The test's authenticator wants to see every request, but pintle asks its webhook only about tokens.
	if credentials == "" && s.config.LoopbackClientConfig.BearerToken == "" {
		request.Header.Set("Authorization", "Bearer none")
	}
	return s.anonymous.RoundTrip(request)
}

// relayWatch copies events, and resumes the watch whenever a restart has ended it.
func (s *server) relayWatch(request *http.Request, events io.ReadCloser, to *io.PipeWriter, restarts int) {
	defer to.Close()
	request = request.Clone(request.Context())
	for {
		if version := copyEvents(events, to); version > 0 {
			query := request.URL.Query()
			query.Set("resourceVersion", strconv.Itoa(version))
			request.URL.RawQuery = query.Encode()
		}

		s.lock.RLock()
		if s.restarts == restarts {
			s.lock.RUnlock()
			return
		}
		restarts = s.restarts
		response, err := s.send(request)
		s.lock.RUnlock()
		if err != nil {
			return
		}
		events = response.Body
	}
}

// copyEvents copies whole events until either side ends, and returns their highest resource version.
func copyEvents(events io.ReadCloser, to io.Writer) (highest int) {
	defer events.Close()
	lines := bufio.NewReader(events)
	for {
		line, err := lines.ReadBytes('\n')
		if err != nil {
			return highest
		}
		if _, err := to.Write(line); err != nil {
			return highest
		}

		var event struct{ Object metav1.PartialObjectMetadata }
		if json.Unmarshal(line, &event) == nil {
			version, _ := strconv.Atoi(event.Object.ResourceVersion)
			highest = max(highest, version)
		}
	}
}

// transport connects to pintle with the named client certificate, or with none.
func transport(certificate string) *http.Transport {
	config := &rest.Config{}
	config.CAFile = pki("ca.crt")
	if certificate != "" {
		config.CertFile = pki(certificate + ".crt")
		config.KeyFile = pki(certificate + ".key")
	}
	tls, err := rest.TLSConfigFor(config)
	must(err)
	return &http.Transport{TLSClientConfig: tls, ForceAttemptHTTP2: true, DisableCompression: true}
}
