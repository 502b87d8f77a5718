// Stands in for the proxy mode of hostpathplugin, through which the suite's DRA test driver listens on a node: each
// connection to the Unix socket is joined with a connection to the TCP port.
package main

import (
	"flag"
	"io"
	"log"
	"net"
	"os"
	"strings"
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func carry(to, from net.Conn) {
	defer to.Close()
	if _, err := io.Copy(to, from); err != nil {
		log.Print(err)
	}
}

func main() {
	flag.Int("v", 0, "ignored")
	socket := flag.String("endpoint", "", "path of the Unix socket")
	port := flag.String("proxy-endpoint", "", "tcp://:PORT")
	flag.Parse()
	path := strings.TrimPrefix(*socket, "unix://")
	if err := os.Remove(path); err != nil && !os.IsNotExist(err) {
		log.Fatal(err)
	}
	driver := must(net.Listen("tcp", strings.TrimPrefix(*port, "tcp://")))
	node := must(net.Listen("unix", path))
	for {
		client := must(node.Accept())
		server := must(driver.Accept())
		go carry(client, server)
		go carry(server, client)
	}
}
