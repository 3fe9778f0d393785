package main

import (
	"context"

	"github.com/miwnode/miwnode/fsm"
)

func init() { additions = append(additions, writer.finalize, writer.addDeletions, writer.addClasses) }

// finalize moves to state version 13. The grants that ended before the first call have no class.
func (w writer) finalize(_, _ string) { check(w.FinalizeUpgrade(context.Background())) }

// addDeletions creates held keys whose holder has deleted the checkpoint. One was marked as done
// before, and one is written again.
func (w writer) addDeletions(name, session string) {
	write := func(key string, puts ...*fsm.PutCheckpoint) {
		key = "deletion-" + name + key
		token := w.do(&fsm.Acquire{Key: key, SessionId: session}).Token
		for _, put := range puts {
			put.Key, put.Token = key, token
			w.do(put)
		}
	}
	first, deletion := &fsm.PutCheckpoint{Sequence: 1, Value: []byte("first")}, &fsm.PutCheckpoint{Sequence: 2, Delete: true}
	write("-gone", first, deletion)
	write("-done", first, &fsm.PutCheckpoint{Done: true}, deletion)
	write("-rewritten", first, deletion, &fsm.PutCheckpoint{Sequence: 3, Value: []byte("third")})
}

// addClasses creates an ended grant of declared work, of a job and of a short lock.
func (w writer) addClasses(name, session string) {
	for _, holder := range []string{"runner-1", "miw-job-1", "lock"} {
		key := name + "-" + holder
		token := w.do(&fsm.Acquire{Key: key, SessionId: session, Holder: holder}).Token
		w.do(&fsm.Release{Key: key, Token: token, SessionId: session})
	}
}
