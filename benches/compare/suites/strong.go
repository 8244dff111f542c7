// Closed-loop load generator of the suite `strong`. Unlike redis-benchmark, it can send WAIT after
// each write. It prints the number of completed operations and the elapsed seconds.
package main

import (
	"bufio"
	"flag"
	"fmt"
	"log"
	"math/rand"
	"net"
	"runtime"
	"time"
)

var (
	address  = flag.String("address", "", "host and port of the primary")
	clients  = flag.Int("clients", 1, "number of connections")
	threads  = flag.Int("threads", 1, "number of threads")
	depth    = flag.Int("depth", 1, "operations per pipeline")
	keys     = flag.Int("keys", 1, "number of keys")
	value    = flag.String("value", "", "value of every key")
	get      = flag.Bool("get", false, "send GET instead of SET")
	wait     = flag.Bool("wait", false, "send WAIT 2 0 after each SET")
	duration = flag.Duration("duration", time.Second, "duration of the run")
)

func main() {
	flag.Parse()
	runtime.GOMAXPROCS(*threads)
	requests, reply := make([]string, *keys), ""
	for index := range requests {
		requests[index], reply = operation(fmt.Sprint("key:", index))
	}
	start, counts, total := time.Now(), make(chan int), 0
	for i := 0; i < *clients; i++ {
		go func() { counts <- runClient(requests, reply, start) }()
	}
	for i := 0; i < *clients; i++ {
		total += <-counts
	}
	fmt.Println(total, time.Since(start).Seconds())
}

func operation(key string) (request, reply string) {
	if *get {
		return "*2\r\n" + bulk("GET") + bulk(key), bulk(*value)
	}
	set := "*3\r\n" + bulk("SET") + bulk(key) + bulk(*value)
	if *wait {
		return set + "*3\r\n" + bulk("WAIT") + bulk("2") + bulk("0"), "+OK\r\n:2\r\n"
	}
	return set, "+OK\r\n"
}

func runClient(requests []string, reply string, start time.Time) (count int) {
	connection, err := net.Dial("tcp", *address)
	check(err)
	input, output := bufio.NewReader(connection), bufio.NewWriter(connection)
	for ; count == 0 || time.Since(start) < *duration; count += *depth {
		for i := 0; i < *depth; i++ {
			output.WriteString(requests[rand.Intn(len(requests))])
		}
		check(output.Flush())
		for i := 0; i < *depth; i++ {
			received, err := input.Peek(len(reply))
			check(err)
			if string(received) != reply {
				received, _ = input.Peek(input.Buffered())
				log.Fatalf("unexpected reply: %.200q", received)
			}
			input.Discard(len(reply))
		}
	}
	return count
}
