// Holder is a user of package client that compiles against every release with that package.
//
//	holder GROUP KEY...
//
// It joins the group and waits for all keys at once. It holds each lease until that ends or the
// process gets SIGTERM. holder.py and holder_aio.py do the same.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"os/signal"
	"sync"
	"syscall"
	"time"

	"github.com/miwnode/miwnode/client"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	cfg, err := client.FromEnv()
	check(err)
	cfg.TTL = 4 * time.Second
	c, err := client.New(cfg)
	check(err)
	work := func(held context.Context, _ string, l *client.Lease) error {
		fmt.Println("holds", l.Key(), l.Token())
		select {
		case <-held.Done():
		case <-ctx.Done():
		}
		fmt.Println("stops", l.Key(), l.Token())
		return nil
	}
	var wg sync.WaitGroup
	for _, key := range os.Args[2:] {
		wg.Go(func() {
			l, err := c.Acquire(ctx, key)
			check(err)
			check(work(l.Context(), "", l))
			check(l.Release(context.Background()))
		})
	}
	check(c.Join(ctx, client.Member{Group: os.Args[1]}, work))
	wg.Wait()
	check(c.Close())
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
