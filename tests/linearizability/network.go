// A proxy that can hold back or cut each link between two parties. A party is a node or a group of
// clients. Each party connects from its own loopback address, which identifies it to the proxy.

package main

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"slices"
	"sync"
	"syscall"
	"time"
)

type linkState int

const (
	open linkState = iota
	held           // Data waits until the link opens again, as with packet loss.
	cut            // Connections are closed.
)

type link struct{ from, to int }

type network struct {
	parties int
	fail    func(error)

	mutex       sync.Mutex
	changed     *sync.Cond
	links       map[link]linkState
	connections map[net.Conn]link
	listeners   map[int][]*net.TCPListener // By node.
	refusing    map[int]bool               // By port.
	isBlocked   func(l link, port int) bool
	stalledPort int // Its connections are held.
}

func newNetwork(parties int, fail func(error)) *network {
	n := &network{parties: parties, fail: fail}
	n.changed = sync.NewCond(&n.mutex)
	n.links, n.connections = map[link]linkState{}, map[net.Conn]link{}
	n.listeners, n.refusing = map[int][]*net.TCPListener{}, map[int]bool{}
	return n
}

func partyIP(party int) net.IP { return net.IPv4(127, 0, 2, byte(party+1)) }

// listen forwards a free port of 127.0.0.1 to the same port of the node's address. The listener
// thereby reserves the port while the node is down.
func (n *network) listen(node int) (port int, err error) {
	// This range is between the ports of the integration tests and the ephemeral ports.
	const first, count = 30300, 2400
	for range count {
		port = first + rand.IntN(count)
		var listener net.Listener
		if listener, err = net.Listen("tcp4", fmt.Sprint("127.0.0.1:", port)); err == nil {
			n.listeners[node] = append(n.listeners[node], listener.(*net.TCPListener))
			go n.accept(listener, node, port)
			break
		}
	}
	return port, err
}

// set changes the state of the selected links.
func (n *network) set(state linkState, selected func(from, to int) bool) {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	for from := range n.parties {
		for to := range n.parties {
			if from != to && selected(from, to) {
				n.links[link{from, to}] = state
			}
		}
	}
	for connection, l := range n.connections {
		if n.isCut(l) {
			connection.Close()
		}
	}
	n.changed.Broadcast()
}

// setRefusing makes the ports of a node refuse new connections, or accept them again. Other nodes
// take a refusal as a sign that the process has ended, and start an election earlier.
// Without ports, it applies to all of them.
func (n *network) setRefusing(node int, refuses bool, ports ...int) {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	for _, listener := range n.listeners[node] {
		port := listener.Addr().(*net.TCPAddr).Port
		if n.refusing[port] == refuses || len(ports) > 0 && !slices.Contains(ports, port) {
			continue
		}
		n.refusing[port] = refuses
		if err := setListening(listener, !refuses); err != nil {
			n.fail(fmt.Errorf("could not change the listener %v: %w", listener.Addr(), err))
		}
	}
	n.changed.Broadcast()
}

// setListening keeps the socket bound. Without SO_REUSEADDR, no other process can take its port.
func setListening(listener *net.TCPListener, listens bool) (result error) {
	socket, err := listener.SyscallConn()
	if err != nil {
		return err
	}
	err = socket.Control(func(descriptor uintptr) {
		fd := int(descriptor)
		setReuse := func(value int) error {
			return syscall.SetsockoptInt(fd, syscall.SOL_SOCKET, syscall.SO_REUSEADDR, value)
		}
		if listens {
			result = errors.Join(setReuse(1), syscall.Listen(fd, syscall.SOMAXCONN))
		} else {
			// In the other order, a new connection could inherit the option and block the next listen.
			result = errors.Join(syscall.Shutdown(fd, syscall.SHUT_RD), setReuse(0))
		}
	})
	return errors.Join(err, result)
}

// block closes the selected connections, also new ones. The link leads from the caller to the port.
func (n *network) block(selected func(l link, port int) bool) {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	n.isBlocked = selected
	for connection, l := range n.connections {
		if selected != nil && selected(l, connection.LocalAddr().(*net.TCPAddr).Port) {
			connection.Close()
		}
	}
}

// stall holds the data of all connections to a port, also of new ones.
func (n *network) stall(port int) {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	n.stalledPort = port
}

func (n *network) heal() {
	n.stall(0)
	n.block(nil)
	for party := range n.parties {
		n.setRefusing(party, false)
	}
	n.set(open, func(_, _ int) bool { return true })
}

func (n *network) isCut(l link) bool {
	return n.links[l] == cut || n.links[link{l.to, l.from}] == cut
}

func (n *network) accept(listener net.Listener, node, port int) {
	for {
		caller, err := listener.Accept()
		if errors.Is(err, syscall.EINVAL) {
			n.awaitListening(port)
			continue
		} else if err != nil {
			n.fail(err)
			return
		}
		go n.proxy(caller, node, port)
	}
}

func (n *network) awaitListening(port int) {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	for n.refusing[port] {
		n.changed.Wait()
	}
}

func (n *network) proxy(caller net.Conn, to, port int) {
	defer caller.Close()
	source := caller.RemoteAddr().(*net.TCPAddr).IP.To4()
	from := int(source[3]) - 1
	if !source.Equal(partyIP(from)) {
		// Partitions would not apply to this connection.
		n.fail(fmt.Errorf("a connection to port %d does not use bind-source-addr", port))
		return
	}
	n.mutex.Lock()
	n.connections[caller] = link{from, to}
	isCut := n.isCut(link{from, to}) || n.isBlocked != nil && n.isBlocked(link{from, to}, port)
	n.mutex.Unlock()
	defer func() {
		n.mutex.Lock()
		defer n.mutex.Unlock()
		delete(n.connections, caller)
	}()
	if isCut {
		return
	}
	address := net.TCPAddr{IP: partyIP(to), Port: port}
	callee, err := net.DialTimeout("tcp4", address.String(), 5*time.Second)
	if err != nil {
		return
	}
	go n.forward(callee, caller, link{to, from}, port)
	n.forward(caller, callee, link{from, to}, port)
}

func (n *network) forward(from, to net.Conn, l link, port int) {
	defer to.Close()
	buffer := make([]byte, 16*1024)
	for {
		size, err := from.Read(buffer)
		// EOF is held back like data.
		if !n.awaitOpen(l, port) || err != nil {
			return
		}
		if _, err := to.Write(buffer[:size]); err != nil {
			return
		}
	}
}

// awaitOpen waits while the link is held. It returns false if the link is cut.
func (n *network) awaitOpen(l link, port int) bool {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	for (n.links[l] == held || n.stalledPort == port) && !n.isCut(l) {
		n.changed.Wait()
	}
	return !n.isCut(l)
}
