package client

import (
	"context"

	"github.com/miwnode/miwnode/internal/benchhook"
)

func init() {
	benchhook.Renew = func(session any) error {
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
}
