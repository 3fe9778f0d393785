package main

import "github.com/miwnode/miwnode/fsm"

func init() { additions = append(additions, writer.addCheckpoints, writer.addSlots) }

// addCheckpoints creates an overwritten checkpoint of a held key, an empty one of a released key,
// a deleted one, and the record of work that has run once.
func (w writer) addCheckpoints(name, session string) {
	write := func(key string, puts ...*fsm.PutCheckpoint) *fsm.Release {
		token := w.do(&fsm.Acquire{Key: key, SessionId: session}).Token
		for _, put := range puts {
			put.Key, put.Token = key, token
			w.do(put)
		}
		return &fsm.Release{Key: key, Token: token, SessionId: session}
	}
	write(name+"-cursor", &fsm.PutCheckpoint{Sequence: 1, Value: []byte("first")}, &fsm.PutCheckpoint{Sequence: 2, Value: []byte("\x00\xff")})
	w.do(write(name+"-empty", &fsm.PutCheckpoint{Sequence: 1}))
	w.do(write(name+"-once", &fsm.PutCheckpoint{Done: true}))
	w.do(write(name+"-deleted", &fsm.PutCheckpoint{Sequence: 1}))
	w.do(&fsm.DeleteCheckpoint{Key: name + "-deleted"})
}

// addSlots creates a key with two slots, which are both held, and a waiter.
func (w writer) addSlots(name, session string) {
	for _, holder := range []string{"first", "second", "third"} {
		w.do(&fsm.Acquire{Key: name + "-slots", SessionId: session, Holder: holder, Limit: 2, Wait: true})
	}
}
