// Command singleton is the workload of the Compose test. It holds a lock in a
// directory that all containers share and logs its token, host and any overlap.
package main

import (
	"fmt"
	"log"
	"os"
	"os/signal"
	"syscall"
)

func main() {
	stop := make(chan os.Signal, 1)
	signal.Notify(stop, syscall.SIGTERM)
	runs, err := os.OpenFile("/shared/runs", os.O_WRONLY|os.O_APPEND, 0)
	if err != nil {
		log.Fatal(err)
	}
	defer runs.Close()
	alone := syscall.Flock(int(runs.Fd()), syscall.LOCK_EX|syscall.LOCK_NB) == nil
	host, _ := os.Hostname()
	if _, err := fmt.Fprintln(runs, os.Getenv("MIW_TOKEN"), host, alone); err != nil {
		log.Fatal(err)
	}
	<-stop
}
