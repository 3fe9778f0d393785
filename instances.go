package miwnode

import (
	"context"
	"fmt"
	"time"
)

// Instance is a snapshot of a process that can be given work: a replica, or a client that has joined
// a group.
type Instance struct {
	// InstanceID identifies the process, as in [Job] and [Worker]. A restart changes it.
	InstanceID string
	// NodeID is the replica's node, or the node through which a client has connected.
	NodeID string
	// JoinedAt is when the instance opened its session. After a lost session it joins again.
	JoinedAt time.Time
	// Draining reports that the instance is drained or shutting down, and so gives up its work.
	Draining bool
	// Cordoned reports that the instance keeps its work, but gets no more.
	Cordoned bool
}

// Instances returns the live instances in the order in which they joined, like "miwnode instances".
// A replica joins shortly after its Run has found the cluster. It is listed until it has stopped, or
// its session has expired. Instances waits and fails like [App.Jobs].
func (a *App) Instances(ctx context.Context) ([]Instance, error) {
	if err := a.catchUp(ctx, "instances"); err != nil {
		return nil, fmt.Errorf("list instances: %w", err)
	}
	var live []Instance
	for s := range a.svc.Cluster.View().Instances() {
		live = append(live, Instance{
			InstanceID: s.InstanceID, NodeID: s.NodeID, JoinedAt: time.Unix(0, s.At), Draining: s.Draining(), Cordoned: s.Cordoned(),
		})
	}
	return live, nil
}
