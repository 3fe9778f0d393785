package client

import (
	"context"

	"github.com/miwnode/miwnode/internal/hook/clienthook"
	"github.com/miwnode/miwnode/internal/platform/bootclock"
)

func init() {
	clienthook.HolderPrefix = func(prefix string) any {
		return AcquireOption(func(a *acquisition) { a.holderPrefix = prefix })
	}
	clienthook.Renew = func(session any) error {
		s := session.(*Session)
		renewed := s.renewed.Wait()
		s.renewSoon()
		select {
		case <-renewed:
			return nil
		case <-s.ctx.Done():
			return context.Cause(s.ctx)
		}
	}
	clienthook.Attach = func(client any, h clienthook.Hooks) {
		c := client.(*Client)
		c.hooks = h
		if h.Now != nil {
			c.now, c.newTicker = h.Now, bootclock.NewGoTicker
		}
		if h.Transport != nil {
			for _, node := range c.nodes {
				node.HTTP.Transport = h.Transport
			}
		}
	}
}
