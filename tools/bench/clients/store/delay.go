package main

import (
	"bytes"
	"net"
	"time"
)

// startDelayingProxy forwards connections to target, and delays both directions. Closing the listener ends it.
func startDelayingProxy(address, target string, delay time.Duration) (net.Listener, error) {
	listener, err := net.Listen("tcp", address)
	if err != nil {
		return nil, err
	}

	go func() {
		for {
			client, err := listener.Accept()
			if err != nil {
				return
			}
			server, err := net.Dial("tcp", target)
			if err != nil {
				client.Close()
				continue
			}
			go copyDelayed(server, client, delay)
			go copyDelayed(client, server, delay)
		}
	}()
	return listener, nil
}

type packet struct {
	data []byte
	due  time.Time
}

// copyDelayed keeps reading while packets wait, so the delay does not limit the bandwidth.
func copyDelayed(to, from net.Conn, delay time.Duration) {
	packets := make(chan packet, 4096)
	go func() {
		defer close(packets)
		buffer := make([]byte, 64<<10)
		for {
			length, err := from.Read(buffer)
			if err != nil {
				return
			}
			packets <- packet{bytes.Clone(buffer[:length]), time.Now().Add(delay)}
		}
	}()

	defer to.Close()
	for p := range packets {
		time.Sleep(time.Until(p.due))
		if _, err := to.Write(p.data); err != nil {
			from.Close()
		}
	}
}
