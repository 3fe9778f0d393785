package route

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"net/http"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/shared/attention"
)

// This file tells clients and operators about requests that fail.

const (
	// warnInterval is the least time between two warnings of one kind.
	warnInterval = 10 * time.Second
	// refusalListed is how long a refused request keeps its key in the list of work that needs
	// attention.
	refusalListed = time.Minute
)

// refuse responds with an error, in the protocol of req.
func refuse(w http.ResponseWriter, req *http.Request, status int, message string) {
	if status == http.StatusServiceUnavailable {
		w.Header().Set("Retry-After", "1")
	}
	switch p := protocolOf(req); {
	case p != plainHTTP:
		p.respond(w, req, statusFor(status, message))
	case isConnectUnary(req):
		w.Header().Set("Content-Type", "application/json")
		w.WriteHeader(status)
		_ = json.NewEncoder(w).Encode(statusFor(status, message)) // it fails only if the client has left
	default:
		http.Error(w, message, status)
	}
}

func unavailable(w http.ResponseWriter, req *http.Request) {
	refuse(w, req, http.StatusServiceUnavailable, "no replica can serve this request now; it was not processed")
}

func badGateway(w http.ResponseWriter, req *http.Request) {
	refuse(w, req, http.StatusBadGateway, "the replica that serves this request has not responded; it may have been processed")
}

// cannotForward refuses a request that the owner's handler would not get as it is.
func (r *Router) cannotForward(w http.ResponseWriter, req *http.Request, cause error) {
	r.logRarely(slog.LevelWarn, "a request cannot be forwarded; responding with 500", "path", req.URL.Path, "error", cause)
	refuse(w, req, http.StatusInternalServerError, "this request cannot be forwarded, and was not processed: "+cause.Error())
}

// refuseUnknown logs no warning, because a client can usually choose the key.
func (r *Router) refuseUnknown(w http.ResponseWriter, req *http.Request, key string) {
	r.logRarely(slog.LevelInfo, "no replica declares the key of a request; responding with 503", "key", key)
	refuse(w, req, http.StatusServiceUnavailable, "no replica declares the key of this request; it was not processed")
}

// warn logs a failed request.
func (r *Router) warn(msg, key string, err error) {
	r.logRarely(slog.LevelWarn, msg, "key", key, "error", err)
}

// logRarely logs msg, unless it has done so recently.
func (r *Router) logRarely(level slog.Level, msg string, args ...any) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if now := time.Now(); now.Sub(r.warnedAt[msg]) >= warnInterval {
		r.warnedAt[msg] = now
		r.log.Log(context.Background(), level, msg, args...)
	}
}

// reportRefusal reports a request that gets a 503. If its key has an owner, the replicated state
// shows no problem, so the Router adds the key to the work that needs attention.
func (r *Router) reportRefusal(v *fsm.View, key string, err error) {
	if unready := r.node.ReadyErr(); unready != nil {
		err = fmt.Errorf("%w; this replica is %w", err, unready)
	}
	r.warn("no owner has taken a request; responding with 503", key, err)
	if _, owner := Holder(v, key); owner != nil && r.node.MemberErr() == nil {
		r.list(key, "a request for it got status 503", err)
	}
}

// list adds key to the work that needs attention.
func (r *Router) list(key, summary string, err error) {
	r.mu.Lock()
	r.refused = attention.Failed(key, summary, err.Error(), time.Now().UnixNano())
	r.mu.Unlock()
	r.reportOnce.Do(func() { context.AfterFunc(r.stopped, r.c.AddAttentionSource(r.findings)) })
}

// findings is the Router's attention.Source.
func (r *Router) findings(attention.Facts) []attention.Finding {
	r.mu.Lock()
	defer r.mu.Unlock()
	if time.Since(time.Unix(0, r.refused.At)) > refusalListed {
		return nil
	}
	return []attention.Finding{r.refused}
}

// checkOwnURL warns once if there are other replicas, and they cannot forward requests to this one.
func (r *Router) checkOwnURL() {
	v := r.c.View()
	own, live := v.Instance(r.c.InstanceID())
	if !live || r.node.ServiceURL(own) != "" {
		return
	}
	for s := range v.Instances() {
		if !s.Client && s.NodeID != own.NodeID {
			r.urlOnce.Do(func() {
				r.log.Warn("other replicas cannot forward requests to this one: set MIW_SERVICE_URL, for example to http://:8080")
			})
			return
		}
	}
}
