package rafttransport

import (
	"errors"
	"io"
	"net"
	"time"

	"github.com/hashicorp/raft"

	"github.com/miwnode/miwnode/internal/lease/latency"
	"github.com/miwnode/miwnode/node/internal/base/datadir"
)

// snapshotIdleTimeout is how long a snapshot transfer may deliver no data.
const snapshotIdleTimeout = 3 * time.Second

// inbox passes the requests of peers to raft's main goroutine, and corrects those that raft
// would mishandle. node/RAFT.md lists the cases.
type inbox struct {
	raft      *raft.Raft
	admission *datadir.Admission
	logs      raft.LogStore
	disk      *datadir.DiskMonitor
	out       chan raft.RPC // to raft
	closing   <-chan struct{}
	// maxWait is how long a heartbeat waits for raft before the inbox responds.
	maxWait time.Duration

	latency    *latency.Meter
	heartbeats heartbeatDelays
	ties       *tieBreaker
}

// run passes requests on until the transport closes.
func (in *inbox) run(requests <-chan raft.RPC) {
	for {
		select {
		case rpc := <-requests:
			switch q := rpc.Command.(type) {
			case *raft.InstallSnapshotRequest:
				in.installSnapshot(rpc, q)
				continue
			case *raft.RequestVoteRequest:
				// Raft rejects a candidate that is not a voter in its own, possibly stale,
				// configuration, unless the request has no ID. The vote goes to Addr.
				q.ID = nil
			case *raft.RequestPreVoteRequest:
				from := string(q.ID)
				q.ID = in.anyVoter() // the same, except that the ID is required
				if in.latency.Slow() {
					rpc.RespChan <- in.preVote(from, q)
					continue
				}
			case *raft.AppendEntriesRequest:
				limitCommitIndex(q)
				if applied := in.raft.AppliedIndex(); q.PrevLogEntry <= applied && TermAt(in.logs, q.PrevLogEntry) == 0 {
					skipApplied(q, applied)
				}
			}
			in.deliver(rpc)
		case <-in.closing:
			return
		}
	}
}

// anyVoter returns the ID of a voter in the latest configuration, if there is one.
func (in *inbox) anyVoter() []byte {
	for _, s := range in.raft.GetConfiguration().Configuration().Servers {
		if s.Suffrage == raft.Voter {
			return []byte(s.ID)
		}
	}
	return nil
}

// skipApplied removes the applied entries from a request whose previous entry is also applied,
// and disables the check of that previous entry. Applied entries match those of every leader.
// But once a snapshot has replaced them, raft rejects the request, and the leader sends the
// same snapshot again.
func skipApplied(q *raft.AppendEntriesRequest, applied uint64) {
	q.Entries = q.Entries[min(applied-q.PrevLogEntry, uint64(len(q.Entries))):]
	q.PrevLogEntry, q.PrevLogTerm = 0, 0
}

// deliver waits until raft accepts the request. It responds on raft's behalf in these cases,
// none of which changes any state:
//
//   - A request from before this node's admission is rejected.
//   - A heartbeat of the current term is acknowledged after maxWait, so that a slow disk does
//     not cost the leader its quorum.
//   - Other requests fail while the disk is unusable, so that they and their connections do
//     not pile up.
func (in *inbox) deliver(rpc raft.RPC) {
	if term, ok := requestTerm(rpc.Command); ok && term < in.admission.Get().Term {
		rpc.Respond(nil, datadir.ErrBeforeAdmission)
		return
	}
	if q, ok := rpc.Command.(*raft.AppendEntriesRequest); ok && isHeartbeat(q) && q.ID != nil {
		in.latency.Observe(in.heartbeats.next(q.Term, time.Now()))
	}
	select {
	case in.out <- rpc:
		return
	default:
	}
	tick := time.NewTicker(in.maxWait)
	defer tick.Stop()
	for {
		select {
		case in.out <- rpc:
			return
		case <-in.closing:
			return
		case <-tick.C:
		}
		disk := in.disk.State()
		if q, ok := rpc.Command.(*raft.AppendEntriesRequest); ok && isHeartbeat(q) && in.followsIn(q.Term) {
			// Raft counts any response as contact. Transport.heartbeat reads Success as
			// whether this node can accept entries.
			rpc.Respond(&raft.AppendEntriesResponse{Term: q.Term, LastLog: in.raft.LastIndex(), Success: !disk.Slow()}, nil)
			return
		}
		if err := disk.WriteErr(); err != nil {
			rpc.Respond(nil, err)
			return
		}
	}
}

// followsIn reports whether this node is a follower in term. Only then may a heartbeat of that term
// be acknowledged without raft, which would otherwise reject it or change its own term or state.
func (in *inbox) followsIn(term uint64) bool {
	return term == in.raft.CurrentTerm() && in.raft.State() == raft.Follower
}

// call delivers a request and waits for the response.
func (in *inbox) call(request any, body io.Reader) raft.RPCResponse {
	response := make(chan raft.RPCResponse, 1)
	in.deliver(raft.RPC{Command: request, Reader: body, RespChan: response})
	select {
	case r := <-response:
		return r
	case <-in.closing:
		return raft.RPCResponse{Error: raft.ErrTransportShutdown}
	}
}

// Campaign makes a follower start an election without a pre-vote, as a leadership transfer does.
func (t *Transport) Campaign() error {
	return t.inbox.call(&raft.TimeoutNowRequest{RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax}}, nil).Error
}

// installSnapshot reads the snapshot through a pipe with a timeout. Raft reads it
// on its main goroutine, and cannot vote while it waits for a frozen leader.
func (in *inbox) installSnapshot(rpc raft.RPC, q *raft.InstallSnapshotRequest) {
	r, w := net.Pipe()
	defer r.Close()
	response := make(chan raft.RPCResponse, 1)
	defer close(response) // a failing store exits this goroutine
	go func() {
		_, _ = io.Copy(w, rpc.Reader) // raft checks the size
		_ = w.Close()
		// The transport reads the next request as soon as it has the response.
		_, _ = io.Copy(io.Discard, rpc.Reader)
		rpc.RespChan <- <-response
	}()
	response <- in.install(q, idleTimeoutReader{r, in.latency})
}

func (in *inbox) install(q *raft.InstallSnapshotRequest, body io.Reader) raft.RPCResponse {
	// Raft handles one request at a time. Once it has responded to this probe, it has adopted
	// the term and finished every earlier append. The commit index keeps the probe from being
	// treated as a heartbeat; the first entry is always committed.
	r := in.call(&raft.AppendEntriesRequest{RPCHeader: q.RPCHeader, Term: q.Term, LeaderCommitIndex: 1}, nil)
	probe, ok := r.Response.(*raft.AppendEntriesResponse)
	if !ok {
		return r
	}
	// Installing a snapshot that is not needed would roll back raft's applied
	// index and configuration.
	if !probe.Success || q.LastLogIndex <= in.raft.AppliedIndex() || TermAt(in.logs, q.LastLogIndex) == q.LastLogTerm {
		return raft.RPCResponse{Response: &raft.InstallSnapshotResponse{Term: probe.Term, Success: probe.Success}}
	}
	r = in.call(q, body)
	if installed, ok := r.Response.(*raft.InstallSnapshotResponse); ok && installed.Success {
		r.Error = DropSuperseded(in.logs, q.LastLogIndex, q.LastLogTerm)
	}
	return r
}

// DropSuperseded deletes the log up to a snapshot's last entry, unless the log
// has that entry. Raft keeps these entries although they may never have been
// committed. It then rejects every append (hashicorp/raft#697), or replicates
// them when it leads.
func DropSuperseded(logs raft.LogStore, index, term uint64) error {
	first, err := logs.FirstIndex()
	if err != nil {
		return err
	}
	nothingToDrop := first == 0 || first > index
	if nothingToDrop || TermAt(logs, index) == term {
		return nil
	}
	return logs.DeleteRange(first, index)
}

// TermAt returns the term of an entry, or 0 if the log does not have it.
func TermAt(logs raft.LogStore, index uint64) uint64 {
	var entry raft.Log
	if index == 0 || logs.GetLog(index, &entry) != nil {
		return 0
	}
	return entry.Term
}

// idleTimeoutReader fails permanently once a read takes snapshotIdleTimeout.
type idleTimeoutReader struct {
	conn    net.Conn
	latency *latency.Meter
}

func (r idleTimeoutReader) Read(b []byte) (int, error) {
	_ = r.conn.SetReadDeadline(time.Now().Add(r.latency.Stretch(snapshotIdleTimeout))) // fails only if Read does
	n, err := r.conn.Read(b)
	if err != nil && !errors.Is(err, io.EOF) {
		_ = r.conn.Close()
	}
	return n, err
}

// requestTerm returns the term of a peer's raft request.
func requestTerm(request any) (uint64, bool) {
	switch q := request.(type) {
	case *raft.AppendEntriesRequest:
		return q.Term, true
	case *raft.InstallSnapshotRequest:
		return q.Term, true
	case *raft.RequestVoteRequest:
		return q.Term, true
	case *raft.RequestPreVoteRequest:
		return q.Term, true
	}
	return 0, false
}
