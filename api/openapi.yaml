openapi: 3.1.0
info:
  title: miwnode
  version: "1"
  summary: Exactly one owner per key.
  description: |
    Leases backed by consensus that is embedded in the process.

    Durations are Go duration strings ("10s"); requests may also use days ("1d12h").
    A JSON body may start with a byte order mark. Times are RFC 3339 in UTC. Tokens,
    revisions and terms are integers below 2^53. Every response carries the revision of
    the state it was built from.

    A request is refused with invalid_argument if it has an unknown query parameter, or
    if its body has an unknown or repeated field, trailing data, or more than 1 MiB (8
    MiB for a group, 16 MiB for an artifact).

    Reads and event streams return not_ready until the replica has caught up with a
    leader once since the node started, and after the node has failed. Status, members,
    health and metrics always respond.

    x-roles lists the roles whose tokens may call an operation; none stands for a request
    without a valid token. Other roles get permission_denied. Only admin sees the values
    that workers are given, and may use the keys and groups of the nodes' own work; see
    docs/security.md#roles.

    Event streams, waiting acquires and large bodies beyond the node's limits are
    refused with overloaded; see docs/reference.md#limits.
  license: {name: Apache-2.0, identifier: Apache-2.0}
servers:
  - url: http://127.0.0.1:7480
security:
  - token: []
  - {}
paths:
  /healthz:
    get:
      summary: Liveness probe.
      description: |
        Returns 200 unless the node has failed, or its machine has lost the address at which peers reach it.
      operationId: healthz
      x-roles: [admin, read, client, none]
      security: [{}]
      parameters: [{$ref: '#/components/parameters/timeout'}]
      responses:
        '200': {$ref: '#/components/responses/Health'}
        default: {$ref: '#/components/responses/Error'}
  /readyz:
    get:
      summary: Readiness probe.
      description: |
        Returns 200 when the node knows a leader and its replica is caught up. A node
        that has just joined must also have become a voter, if it is needed as one.
        Readiness never depends on leadership or lease ownership.
      operationId: readyz
      x-roles: [admin, read, client, none]
      security: [{}]
      parameters: [{$ref: '#/components/parameters/timeout'}]
      responses:
        '200': {$ref: '#/components/responses/Health'}
        default: {$ref: '#/components/responses/Error'}
  /servingz:
    get:
      summary: Readiness probe for a service with traffic that needs no lease.
      description: |
        Returns 200 from when the node is first ready until it has stopped or failed, even
        without a quorum. It also returns 200 during a first rollout, while the node lacks
        nothing but more replicas to bootstrap with; see docs/deploy.md#probes.
      operationId: servingz
      x-roles: [admin, read, client, none]
      security: [{}]
      parameters: [{$ref: '#/components/parameters/timeout'}]
      responses:
        '200': {$ref: '#/components/responses/Health'}
        default: {$ref: '#/components/responses/Error'}
  /metrics:
    get:
      summary: Get Prometheus metrics, all prefixed with miw_.
      operationId: metrics
      x-roles: [admin, read]
      parameters: [{$ref: '#/components/parameters/timeout'}]
      responses:
        '200':
          description: The metrics in text format.
          content: {text/plain: {schema: {type: string}}}
        default: {$ref: '#/components/responses/Error'}
  /v1/access:
    get:
      summary: Get the role of the request's token.
      description: |
        Returns 200 with or without a valid token.
      operationId: access
      x-roles: [admin, read, client, none]
      security: [{token: []}, {}]
      parameters: [{$ref: '#/components/parameters/timeout'}]
      responses:
        '200':
          description: The role.
          content: {application/json: {schema: {$ref: '#/components/schemas/Access'}}}
        default: {$ref: '#/components/responses/Error'}
  /v1/status:
    get:
      summary: Get the status of the node and its cluster.
      operationId: status
      x-roles: [admin, read, client]
      parameters: [{$ref: '#/components/parameters/timeout'}, {$ref: '#/components/parameters/consistency'}]
      responses:
        '200':
          description: The status.
          content: {application/json: {schema: {$ref: '#/components/schemas/Status'}}}
        default: {$ref: '#/components/responses/Error'}
  /v1/members:
    get:
      summary: List the nodes of the cluster, ordered by node ID.
      operationId: members
      x-roles: [admin, read]
      parameters: [{$ref: '#/components/parameters/timeout'}, {$ref: '#/components/parameters/consistency'}, {$ref: '#/components/parameters/limit'}, {$ref: '#/components/parameters/after'}]
      responses:
        '200':
          description: The members.
          content: {application/json: {schema: {$ref: '#/components/schemas/Members'}}}
        default: {$ref: '#/components/responses/Error'}
  /v1/members/{id}:
    parameters: [{name: id, in: path, required: true, schema: {type: string}, description: Node ID.}]
    delete:
      summary: Remove a member that is gone.
      description: |
        Fails with not_found if there is no such member, and with wrong_state if the
        member still responds (call /v1/leave on it), or if its removal would cost
        the quorum.
      operationId: removeMember
      x-roles: [admin]
      parameters: [{$ref: '#/components/parameters/timeout'}, {$ref: '#/components/parameters/name'}]
      responses:
        '204': {description: The removal has committed.}
        default: {$ref: '#/components/responses/Error'}
  /v1/leave:
    post:
      summary: Drain the addressed node, remove it from the cluster and stop it.
      description: |
        Takes as long as the drain. Fails with wrong_state, changing nothing, if the
        node is the only member, or if its removal would cost the quorum. The node continues
        to leave after an uncertain error or a client disconnect. Do not send this request
        through a load balancer: a retry would remove another node.
      operationId: leave
      x-roles: [admin]
      parameters: [{$ref: '#/components/parameters/timeout'}, {$ref: '#/components/parameters/node'}]
      responses:
        '204': {description: The removal has committed and the node is stopping.}
        default: {$ref: '#/components/responses/Error'}
  /v1/rejoin:
    post:
      summary: Make the addressed node, whose cluster has lost to a rival, join the winner.
      description: |
        Needs no quorum. The node stops, keeps its state in a subdirectory of its data
        directory, and starts again as an empty node. Fails with wrong_state, changing
        nothing, unless the node's cluster has lost to a rival cluster.
      operationId: rejoin
      x-roles: [admin]
      parameters: [{$ref: '#/components/parameters/timeout'}, {$ref: '#/components/parameters/node'}]
      responses:
        '204': {description: The node is stopping and joins the winner at its next start.}
        default: {$ref: '#/components/responses/Error'}
  /v1/upgrade/finalize:
    post:
      summary: Raise the cluster to the newest state version without waiting for the upgrade delay.
      description: |
        Releases without that version can then no longer run in the cluster. Succeeds if the
        cluster already has it. Fails with wrong_state, changing nothing, if a member runs an
        older release or does not respond.
      operationId: finalizeUpgrade
      x-roles: [admin]
      parameters: [{$ref: '#/components/parameters/timeout'}]
      responses:
        '200':
          description: The status of the node at the new version.
          content: {application/json: {schema: {$ref: '#/components/schemas/Status'}}}
        default: {$ref: '#/components/responses/Error'}
  /v1/backup:
    get:
      summary: Download a consistent backup of the replicated state and worker code, for miwnode restore.
      description: |
        Needs a quorum. The backup holds session secrets, so it needs the role
        admin. If it fails after the status was sent, the connection is aborted
        before the end of the body: discard a response that does not end cleanly.
        A node sends two backups at a time; further requests get overloaded.
      operationId: backup
      x-roles: [admin]
      parameters: [{$ref: '#/components/parameters/timeout'}]
      responses:
        '200':
          description: The backup.
          content: {application/octet-stream: {}}
        default: {$ref: '#/components/responses/Error'}
  /v1/raft/step-down:
    post:
      summary: Transfer raft leadership to another voter.
      operationId: stepDown
      x-roles: [admin]
      parameters: [{$ref: '#/components/parameters/timeout'}]
      requestBody: {content: {application/json: {schema: {$ref: '#/components/schemas/StepDownRequest'}}}}
      responses:
        '202': {$ref: '#/components/responses/Accepted'}
        default: {$ref: '#/components/responses/Error'}
  /v1/instances:
    get:
      summary: List the instances to which work can be assigned, in join order.
      operationId: instances
      x-roles: [admin, read]
      parameters: [{$ref: '#/components/parameters/timeout'}, {$ref: '#/components/parameters/consistency'}, {$ref: '#/components/parameters/limit'}, {$ref: '#/components/parameters/after'}]
      responses:
        '200':
          description: The instances.
          content: {application/json: {schema: {$ref: '#/components/schemas/Instances'}}}
        default: {$ref: '#/components/responses/Error'}
  /v1/instances/{id}/drain:
    parameters: [{$ref: '#/components/parameters/instance'}]
    post:
      summary: Drain an instance.
      description: |
        The instance finishes its running work, accepts no new work and hands over all
        its leases.
      operationId: drain
      x-roles: [admin]
      parameters: [{$ref: '#/components/parameters/timeout'}, {$ref: '#/components/parameters/name'}, {$ref: '#/components/parameters/idempotencyKey'}]
      requestBody: {content: {application/json: {schema: {$ref: '#/components/schemas/MarkRequest'}}}}
      responses:
        '202': {$ref: '#/components/responses/Accepted'}
        default: {$ref: '#/components/responses/Error'}
  /v1/instances/{id}/undrain:
    parameters: [{$ref: '#/components/parameters/instance'}]
    post:
      summary: Stop draining an instance, so that it accepts work again.
      operationId: undrain
      x-roles: [admin]
      parameters: [{$ref: '#/components/parameters/timeout'}, {$ref: '#/components/parameters/name'}, {$ref: '#/components/parameters/idempotencyKey'}]
      requestBody: {content: {application/json: {schema: {$ref: '#/components/schemas/MarkRequest'}}}}
      responses:
        '202': {$ref: '#/components/responses/Accepted'}
        default: {$ref: '#/components/responses/Error'}
  /v1/instances/{id}/cordon:
    parameters: [{$ref: '#/components/parameters/instance'}]
    post:
      summary: Cordon an instance, so that it accepts no new work.
      operationId: cordon
      x-roles: [admin]
      parameters: [{$ref: '#/components/parameters/timeout'}, {$ref: '#/components/parameters/name'}, {$ref: '#/components/parameters/idempotencyKey'}]
      requestBody: {content: {application/json: {schema: {$ref: '#/components/schemas/MarkRequest'}}}}
      responses:
        '202': {$ref: '#/components/responses/Accepted'}
        default: {$ref: '#/components/responses/Error'}
  /v1/instances/{id}/uncordon:
    parameters: [{$ref: '#/components/parameters/instance'}]
    post:
      summary: Uncordon an instance, so that it accepts new work again.
      operationId: uncordon
      x-roles: [admin]
      parameters: [{$ref: '#/components/parameters/timeout'}, {$ref: '#/components/parameters/name'}, {$ref: '#/components/parameters/idempotencyKey'}]
      requestBody: {content: {application/json: {schema: {$ref: '#/components/schemas/MarkRequest'}}}}
      responses:
        '202': {$ref: '#/components/responses/Accepted'}
        default: {$ref: '#/components/responses/Error'}
  /v1/sessions:
    post:
      summary: Open a session.
      description: |
        The session belongs to the client and survives the node through which it was
        opened. A node that needs its connections or its CPU for existing sessions responds
        with overloaded and the header Retry-After.
      operationId: openSession
      x-roles: [admin, client]
      parameters: [{$ref: '#/components/parameters/timeout'}, {$ref: '#/components/parameters/idempotencyKey'}]
      requestBody: {required: true, content: {application/json: {schema: {$ref: '#/components/schemas/OpenSessionRequest'}}}}
      responses:
        '201':
          description: The session. Its ID is a secret.
          content: {application/json: {schema: {$ref: '#/components/schemas/Session'}}}
        default: {$ref: '#/components/responses/Error'}
  /v1/sessions/{id}/keepalive:
    parameters: [{$ref: '#/components/parameters/session'}]
    post:
      summary: Renew a session.
      description: |
        A lease is confirmed only if the response lists it as held, or if the list that the request
        names did so and the response reports no change to it.
      operationId: keepAlive
      x-roles: [admin, client]
      parameters:
        - {$ref: '#/components/parameters/timeout'}
        - {$ref: '#/components/parameters/name'}
        - {name: Miw-Leases-Revision, in: header, schema: {type: integer, minimum: 0}, description: 'The leases_revision of the last list that the client has for this session, or 0. If that list is still current, the response omits it.'}
        - {name: Miw-Leases-Since, in: header, schema: {type: integer, minimum: 0}, description: 'As Miw-Leases-Revision, which it overrides, but the response may have only the changes to that list.'}
      responses:
        '200':
          description: The session's validity and its leases.
          content: {application/json: {schema: {$ref: '#/components/schemas/KeptAlive'}}}
        default: {$ref: '#/components/responses/Error'}
  /v1/sessions/{id}/watch:
    parameters: [{$ref: '#/components/parameters/session'}]
    get:
      summary: Wait until a keep-alive would report a grant, a move or a revocation.
      description: |
        The response is only a hint to send a keep-alive now. It renews and confirms nothing.
        The end of the session counts as a change; its own acquires and releases do not. At the
        timeout, and after 9 s at the latest, the response has no changed_revision. A timeout above
        5 s can end up to 0.1 s early.

        Any node serves a watch, so choose one at random. After an error, wait, try another node,
        and rely on keep-alives meanwhile. A node that needs the connection responds with
        overloaded and the header Retry-After.
      operationId: watchSession
      x-roles: [admin, client]
      parameters:
        - {$ref: '#/components/parameters/timeout'}
        - {$ref: '#/components/parameters/name'}
        - {name: since, in: query, schema: {type: integer, minimum: 0}, description: 'The highest revision in the responses to the opening and the keep-alives of the session.'}
      responses:
        '200':
          description: A change, or the timeout.
          content: {application/json: {schema: {$ref: '#/components/schemas/SessionChange'}}}
        default: {$ref: '#/components/responses/Error'}
  /v1/sessions/{id}:
    parameters: [{$ref: '#/components/parameters/session'}]
    delete:
      summary: Close a session and release its leases.
      operationId: closeSession
      x-roles: [admin, client]
      parameters: [{$ref: '#/components/parameters/timeout'}, {$ref: '#/components/parameters/name'}, {$ref: '#/components/parameters/idempotencyKey'}]
      responses:
        '204': {description: The session is closed. The Miw-Revision header has the revision.}
        default: {$ref: '#/components/responses/Error'}
  /v1/leases:
    get:
      summary: List the keys that are held or barred, ordered by key.
      description: |
        Free keys are not listed.
      operationId: leases
      x-roles: [admin, read, client]
      parameters:
        - {$ref: '#/components/parameters/timeout'}
        - {$ref: '#/components/parameters/consistency'}
        - {$ref: '#/components/parameters/limit'}
        - {$ref: '#/components/parameters/after'}
        - {name: key, in: query, schema: {type: string}, description: Only this key and its slots.}
        - {name: prefix, in: query, schema: {type: string}, description: Only keys with this prefix.}
      responses:
        '200':
          description: The leases.
          content: {application/json: {schema: {$ref: '#/components/schemas/Leases'}}}
        default: {$ref: '#/components/responses/Error'}
  /v1/leases/acquire:
    post:
      summary: Acquire a lease, immediately or after waiting in the key's queue.
      description: |
        A holder that already has the lease gets the same token again. If the client
        disconnects, it leaves the queue, and a grant that only this request was waiting
        for is released.

        With min_hold, the key is granted to nobody until that long after the grant, however
        the lease ends; the release itself returns at once. The limit is 744h. A repeated acquire
        by the same holder keeps the first one's lock_delay and min_hold, and is refused if its
        limit differs.

        With a limit above 1, up to that many holders share the key. They wait in its one queue,
        and each gets the lease of a slot, whose key is KEY#SLOT. Keep-alives list that key, and
        releases, revocations and checkpoints must name it. If callers disagree, a caller is
        admitted only if that exceeds neither its own limit nor that of any holder, and nobody
        overtakes the first waiter.
      operationId: acquire
      x-roles: [admin, client]
      parameters: [{$ref: '#/components/parameters/timeout'}, {$ref: '#/components/parameters/idempotencyKey'}]
      requestBody: {required: true, content: {application/json: {schema: {$ref: '#/components/schemas/AcquireRequest'}}}}
      responses:
        '200':
          description: The grant.
          content: {application/json: {schema: {$ref: '#/components/schemas/Acquired'}}}
        default: {$ref: '#/components/responses/Error'}
  /v1/leases/release:
    post:
      summary: Release a lease by its token. A stale token changes nothing.
      description: |
        A release that returned uncertain may still be applied later. Until then, the
        same holder would get the same grant from an acquire and then lose it to the
        delayed release. Retry the release until it returns 200 or stale_token, or
        acquire under another holder name.
      operationId: release
      x-roles: [admin, client]
      parameters: [{$ref: '#/components/parameters/timeout'}, {$ref: '#/components/parameters/idempotencyKey'}]
      requestBody: {required: true, content: {application/json: {schema: {$ref: '#/components/schemas/ReleaseRequest'}}}}
      responses:
        '200': {$ref: '#/components/responses/Accepted'}
        default: {$ref: '#/components/responses/Error'}
  /v1/batch:
    post:
      summary: Send several acquires that do not wait, releases and keep-alives.
      description: |
        The items are independent, like concurrent requests: each has its own checks and its
        own result, and they may take effect in any order. The status is 200 even if items fail.
        A grant is never withdrawn, even if the response is lost. Repeat the acquire under the
        same holder to get its token, or find it with a keep-alive.
        If the batch renews a session, its writes time out after a tenth of that session's TTL.
        After overloaded, for the batch or for an item, the single routes may still have room.
        A keep-alive gets not_ready if it would delay the others, and overloaded if the changed
        sessions of the batch hold more than 4,096 leases. A batch takes no Idempotency-Key.
      operationId: batch
      x-roles: [admin, client]
      parameters: [{$ref: '#/components/parameters/timeout'}]
      requestBody: {required: true, content: {application/json: {schema: {$ref: '#/components/schemas/BatchRequest'}}}}
      responses:
        '200':
          description: A result for each item, in the order of the items.
          content: {application/json: {schema: {$ref: '#/components/schemas/BatchResponse'}}}
        default: {$ref: '#/components/responses/Error'}
  /v1/leases/stuck:
    post:
      summary: Report that the work under a lease was told to stop and has not.
      description: The lease stays held, and is listed as stuck until it ends. A second report changes nothing.
      operationId: reportStuck
      x-roles: [admin, client]
      parameters: [{$ref: '#/components/parameters/timeout'}, {$ref: '#/components/parameters/idempotencyKey'}]
      requestBody: {required: true, content: {application/json: {schema: {$ref: '#/components/schemas/StuckRequest'}}}}
      responses:
        '200': {$ref: '#/components/responses/Accepted'}
        default: {$ref: '#/components/responses/Error'}
  /v1/leases/transfer:
    post:
      summary: Ask the holder to hand the lease to a waiter of another instance.
      operationId: transfer
      x-roles: [admin]
      parameters: [{$ref: '#/components/parameters/timeout'}, {$ref: '#/components/parameters/idempotencyKey'}]
      requestBody: {required: true, content: {application/json: {schema: {$ref: '#/components/schemas/TransferRequest'}}}}
      responses:
        '202': {$ref: '#/components/responses/Accepted'}
        default: {$ref: '#/components/responses/Error'}
  /v1/leases/revoke:
    post:
      summary: Revoke a lease.
      description: |
        The holder stops at the latest when its TTL runs out, and a minimum hold continues.
        If the grant has already ended and its minimum hold bars the key, the hold ends.
      operationId: revoke
      x-roles: [admin]
      parameters: [{$ref: '#/components/parameters/timeout'}, {$ref: '#/components/parameters/idempotencyKey'}]
      requestBody: {required: true, content: {application/json: {schema: {$ref: '#/components/schemas/RevokeRequest'}}}}
      responses:
        '202': {$ref: '#/components/responses/Accepted'}
        default: {$ref: '#/components/responses/Error'}
  /v1/singletons/move:
    post:
      summary: Drain the run of a singleton and hand its key to a waiting instance.
      description: |
        Unlike a transfer, a move gives the run its drain timeout whatever its Rebalance setting is.
        The reason is stored with the prefix "singleton move". A move to the holder changes nothing.

        An unknown key or instance gets not_found. A Once, a lock, a workload, a singleton that is
        paused, not running or held in slots, and an instance that is draining, cordoned or not
        waiting for the key get wrong_state.
      operationId: moveSingleton
      x-roles: [admin]
      parameters: [{$ref: '#/components/parameters/timeout'}, {$ref: '#/components/parameters/idempotencyKey'}]
      requestBody: {required: true, content: {application/json: {schema: {$ref: '#/components/schemas/MoveRequest'}}}}
      responses:
        '202': {$ref: '#/components/responses/Accepted'}
        default: {$ref: '#/components/responses/Error'}
  /v1/singletons/pause:
    post:
      summary: Drain the run of a singleton and keep it from running.
      description: An unknown key gets not_found. A Once, a lock or a workload gets wrong_state.
      operationId: pauseSingleton
      x-roles: [admin]
      parameters: [{$ref: '#/components/parameters/timeout'}, {$ref: '#/components/parameters/idempotencyKey'}]
      requestBody: {required: true, content: {application/json: {schema: {$ref: '#/components/schemas/PauseRequest'}}}}
      responses:
        '202': {$ref: '#/components/responses/Accepted'}
        default: {$ref: '#/components/responses/Error'}
  /v1/singletons/resume:
    post:
      summary: Resume a paused singleton.
      description: Changes nothing for a singleton that is not paused. Other keys are refused as for a pause.
      operationId: resumeSingleton
      x-roles: [admin]
      parameters: [{$ref: '#/components/parameters/timeout'}, {$ref: '#/components/parameters/idempotencyKey'}]
      requestBody: {required: true, content: {application/json: {schema: {$ref: '#/components/schemas/PauseRequest'}}}}
      responses:
        '202': {$ref: '#/components/responses/Accepted'}
        default: {$ref: '#/components/responses/Error'}
  /v1/singletons/why:
    get:
      summary: Explain where a singleton runs, or why it does not.
      operationId: whySingleton
      x-roles: [admin, read]
      parameters:
        - {$ref: '#/components/parameters/timeout'}
        - {$ref: '#/components/parameters/consistency'}
        - {name: key, in: query, required: true, schema: {type: string}, description: The singleton's key.}
        - {name: any, in: query, schema: {type: boolean, default: false}, description: 'With true, any other key that has a lease or needs attention is explained too.'}
      responses:
        '200':
          description: The explanation. The field workload has the key, and group and instances are empty.
          content: {application/json: {schema: {$ref: '#/components/schemas/Why'}}}
        default: {$ref: '#/components/responses/Error'}
  /v1/checkpoints:
    get:
      summary: Get the checkpoint of a key, or list checkpoints, ordered by key.
      description: |
        The list is empty if there is none. Only a request with the key parameter gets the
        value, and never one with the role read. Such a request is linearizable by default.
      operationId: checkpoints
      x-roles: [admin, read, client]
      parameters:
        - {$ref: '#/components/parameters/timeout'}
        - {name: consistency, in: query, schema: {type: string}, description: 'local, bounded:200ms (or another duration) or linearizable. The default is linearizable with key, and local otherwise.'}
        - {$ref: '#/components/parameters/limit'}
        - {$ref: '#/components/parameters/after'}
        - {name: key, in: query, schema: {type: string}, description: 'Only this key, with its value.'}
        - {name: prefix, in: query, schema: {type: string}, description: Only keys with this prefix.}
      responses:
        '200':
          description: The checkpoints.
          content: {application/json: {schema: {$ref: '#/components/schemas/Checkpoints'}}}
        default: {$ref: '#/components/responses/Error'}
    put:
      summary: Store or delete the checkpoint of a held key, or mark it as done.
      description: |
        The token must be that of the key's current grant, and the grant must not be revoked.
        Otherwise the write fails with stale_token. The checkpoint outlives the lease, and a
        write produces no event. The role client gets permission_denied if a node holds the key,
        or if a node or an admin has marked it as done.

        Give each new value of a grant a higher sequence, and retry a write under the same one.
        A write whose sequence is not above that of the grant's stored write fails with
        etag_mismatch, unless it repeats that write. A delayed request therefore never replaces
        a newer value. After etag_mismatch, read the checkpoint and continue above its sequence
        and deleted_sequence.
      operationId: putCheckpoint
      x-roles: [admin, client]
      parameters: [{$ref: '#/components/parameters/timeout'}, {$ref: '#/components/parameters/idempotencyKey'}]
      requestBody: {required: true, content: {application/json: {schema: {$ref: '#/components/schemas/CheckpointRequest'}}}}
      responses:
        '200': {$ref: '#/components/responses/Accepted'}
        default: {$ref: '#/components/responses/Error'}
    delete:
      summary: Delete the checkpoint of a key, even while the key is held.
      description: |
        This also clears done. It fails with not_found if the key has no checkpoint.
      operationId: deleteCheckpoint
      x-roles: [admin]
      parameters:
        - {$ref: '#/components/parameters/timeout'}
        - {$ref: '#/components/parameters/idempotencyKey'}
        - {name: key, in: query, required: true, schema: {type: string}, description: The key.}
      responses:
        '204': {description: The checkpoint is deleted.}
        default: {$ref: '#/components/responses/Error'}
  /v1/groups:
    get:
      summary: List groups with all their workloads, ordered by name.
      description: |
        A page ends with the group that takes it above 10000 workloads.
      operationId: groups
      x-roles: [admin, read, client]
      parameters:
        - {$ref: '#/components/parameters/timeout'}
        - {$ref: '#/components/parameters/consistency'}
        - {$ref: '#/components/parameters/limit'}
        - {$ref: '#/components/parameters/after'}
        - {name: workload, in: query, schema: {type: string}, description: Only groups that have this workload. Their other workloads are omitted.}
      responses:
        '200':
          description: The groups.
          content: {application/json: {schema: {$ref: '#/components/schemas/Groups'}}}
        default: {$ref: '#/components/responses/Error'}
  /v1/groups/{name}:
    get:
      summary: Get a group with its settings, its members and a page of its workloads, ordered by key.
      operationId: group
      x-roles: [admin, read, client]
      parameters:
        - {$ref: '#/components/parameters/group'}
        - {$ref: '#/components/parameters/timeout'}
        - {$ref: '#/components/parameters/name'}
        - {$ref: '#/components/parameters/consistency'}
        - {$ref: '#/components/parameters/limit'}
        - {$ref: '#/components/parameters/after'}
      responses:
        '200':
          description: The group.
          content: {application/json: {schema: {$ref: '#/components/schemas/Group'}}}
        default: {$ref: '#/components/responses/Error'}
    put:
      summary: Set a group's workloads and placement settings.
      description: |
        The body may have up to 8 MiB. A validation error lists up to 20 problems.
      operationId: putGroup
      x-roles: [admin, client]
      parameters: [{$ref: '#/components/parameters/group'}, {$ref: '#/components/parameters/timeout'}, {$ref: '#/components/parameters/name'}, {$ref: '#/components/parameters/idempotencyKey'}]
      requestBody: {required: true, content: {application/json: {schema: {$ref: '#/components/schemas/PutGroupRequest'}}}}
      responses:
        '200':
          description: Committed.
          content: {application/json: {schema: {$ref: '#/components/schemas/GroupPut'}}}
        default: {$ref: '#/components/responses/Error'}
    delete:
      summary: Delete a group with its pins and pauses.
      description: |
        Fails with wrong_state while the group has members or one of its workloads is
        still held.
      operationId: deleteGroup
      x-roles: [admin]
      parameters: [{$ref: '#/components/parameters/group'}, {$ref: '#/components/parameters/timeout'}, {$ref: '#/components/parameters/name'}, {$ref: '#/components/parameters/idempotencyKey'}]
      requestBody: {required: false, content: {application/json: {schema: {$ref: '#/components/schemas/DeleteGroupRequest'}}}}
      responses:
        '200': {$ref: '#/components/responses/Accepted'}
        default: {$ref: '#/components/responses/Error'}
  /v1/groups/{name}/join:
    post:
      summary: Add a session's instance to a group.
      description: |
        The instance learns of its grants from keep-alive responses and events.
      operationId: joinGroup
      x-roles: [admin, client]
      parameters: [{$ref: '#/components/parameters/group'}, {$ref: '#/components/parameters/timeout'}, {$ref: '#/components/parameters/name'}, {$ref: '#/components/parameters/idempotencyKey'}]
      requestBody: {required: true, content: {application/json: {schema: {$ref: '#/components/schemas/JoinRequest'}}}}
      responses:
        '200':
          description: The instance is a member.
          content: {application/json: {schema: {$ref: '#/components/schemas/Joined'}}}
        default: {$ref: '#/components/responses/Error'}
  /v1/groups/{name}/leave:
    post:
      summary: Remove a session's instance from a group.
      description: |
        The instance gets no more workloads and is asked to stop those it has.
      operationId: leaveGroup
      x-roles: [admin, client]
      parameters: [{$ref: '#/components/parameters/group'}, {$ref: '#/components/parameters/timeout'}, {$ref: '#/components/parameters/name'}, {$ref: '#/components/parameters/idempotencyKey'}]
      requestBody: {required: true, content: {application/json: {schema: {$ref: '#/components/schemas/LeaveRequest'}}}}
      responses:
        '200': {$ref: '#/components/responses/Accepted'}
        default: {$ref: '#/components/responses/Error'}
  /v1/groups/{name}/loads:
    post:
      summary: Send samples of the load of a member's workloads.
      description: |
        A member that measures load calls this every 10 s, with a sample for each workload that it
        holds, even an idle one. It stores each returned meter, and sends it with the next sample of
        that grant. After a failure it drops the samples and keeps its meters. Any node can take
        the request, and repeating it is harmless.

        The node averages the samples, and stores the loads when they have changed enough. A load
        is first known about 100 s after the grant. A sample with a stale token is ignored, and so
        is a session that is not a member.
      operationId: sampleLoads
      x-roles: [admin, client]
      parameters: [{$ref: '#/components/parameters/group'}, {$ref: '#/components/parameters/timeout'}, {$ref: '#/components/parameters/name'}]
      requestBody: {required: true, content: {application/json: {schema: {$ref: '#/components/schemas/LoadsRequest'}}}}
      responses:
        '200': {description: The new meters., content: {application/json: {schema: {$ref: '#/components/schemas/LoadsSampled'}}}}
        default: {$ref: '#/components/responses/Error'}
  /v1/groups/{name}/move:
    post:
      summary: Move a workload to an instance.
      operationId: moveWorkload
      x-roles: [admin]
      parameters: [{$ref: '#/components/parameters/group'}, {$ref: '#/components/parameters/timeout'}, {$ref: '#/components/parameters/name'}, {$ref: '#/components/parameters/idempotencyKey'}]
      requestBody: {required: true, content: {application/json: {schema: {$ref: '#/components/schemas/SteerRequest'}}}}
      responses:
        '202': {$ref: '#/components/responses/Accepted'}
        default: {$ref: '#/components/responses/Error'}
  /v1/groups/{name}/pin:
    post:
      summary: Pin a workload to an instance.
      description: |
        Other instances get the workload only while that instance is gone or accepts no
        work.
      operationId: pinWorkload
      x-roles: [admin]
      parameters: [{$ref: '#/components/parameters/group'}, {$ref: '#/components/parameters/timeout'}, {$ref: '#/components/parameters/name'}, {$ref: '#/components/parameters/idempotencyKey'}]
      requestBody: {required: true, content: {application/json: {schema: {$ref: '#/components/schemas/SteerRequest'}}}}
      responses:
        '202': {$ref: '#/components/responses/Accepted'}
        default: {$ref: '#/components/responses/Error'}
  /v1/groups/{name}/unpin:
    post:
      summary: Unpin a workload.
      operationId: unpinWorkload
      x-roles: [admin]
      parameters: [{$ref: '#/components/parameters/group'}, {$ref: '#/components/parameters/timeout'}, {$ref: '#/components/parameters/name'}, {$ref: '#/components/parameters/idempotencyKey'}]
      requestBody: {required: true, content: {application/json: {schema: {$ref: '#/components/schemas/SteerRequest'}}}}
      responses:
        '202': {$ref: '#/components/responses/Accepted'}
        default: {$ref: '#/components/responses/Error'}
  /v1/groups/{name}/pause:
    post:
      summary: Stop a workload and keep it from running.
      operationId: pauseWorkload
      x-roles: [admin]
      parameters: [{$ref: '#/components/parameters/group'}, {$ref: '#/components/parameters/timeout'}, {$ref: '#/components/parameters/name'}, {$ref: '#/components/parameters/idempotencyKey'}]
      requestBody: {required: true, content: {application/json: {schema: {$ref: '#/components/schemas/SteerRequest'}}}}
      responses:
        '202': {$ref: '#/components/responses/Accepted'}
        default: {$ref: '#/components/responses/Error'}
  /v1/groups/{name}/resume:
    post:
      summary: Resume a paused workload and clear its failures.
      operationId: resumeWorkload
      x-roles: [admin]
      parameters: [{$ref: '#/components/parameters/group'}, {$ref: '#/components/parameters/timeout'}, {$ref: '#/components/parameters/name'}, {$ref: '#/components/parameters/idempotencyKey'}]
      requestBody: {required: true, content: {application/json: {schema: {$ref: '#/components/schemas/SteerRequest'}}}}
      responses:
        '202': {$ref: '#/components/responses/Accepted'}
        default: {$ref: '#/components/responses/Error'}
  /v1/groups/{name}/why:
    get:
      summary: Explain why a workload has its current owner, or none.
      operationId: why
      x-roles: [admin, read]
      parameters:
        - {$ref: '#/components/parameters/group'}
        - {$ref: '#/components/parameters/timeout'}
        - {$ref: '#/components/parameters/name'}
        - {$ref: '#/components/parameters/consistency'}
        - {name: workload, in: query, required: true, schema: {type: string}, description: The workload's key.}
      responses:
        '200':
          description: The explanation.
          content: {application/json: {schema: {$ref: '#/components/schemas/Why'}}}
        default: {$ref: '#/components/responses/Error'}
  /v1/groups/{name}/plan:
    post:
      summary: Preview the moves if instances left or joined. Changes nothing.
      operationId: plan
      x-roles: [admin, read]
      parameters: [{$ref: '#/components/parameters/group'}, {$ref: '#/components/parameters/timeout'}, {$ref: '#/components/parameters/name'}, {$ref: '#/components/parameters/consistency'}]
      requestBody: {required: false, content: {application/json: {schema: {$ref: '#/components/schemas/PlanRequest'}}}}
      responses:
        '200':
          description: The moves, in order.
          content: {application/json: {schema: {$ref: '#/components/schemas/Plan'}}}
        default: {$ref: '#/components/responses/Error'}
  /v1/workers:
    get:
      summary: List workers, ordered by ID.
      description: |
        A page ends early with the worker that takes it above 4 MiB.
      operationId: workers
      x-roles: [admin, read]
      parameters:
        - {$ref: '#/components/parameters/timeout'}
        - {$ref: '#/components/parameters/consistency'}
        - {$ref: '#/components/parameters/limit'}
        - {$ref: '#/components/parameters/after'}
        - {name: state, in: query, schema: {type: string, enum: [loading, stopped, running, load_failed, failed]}, description: Only workers in this state.}
        - {name: runtime, in: query, schema: {type: string}, description: Only workers with this runtime.}
        - {name: name, in: query, schema: {type: string}, description: Only workers with this name.}
        - {name: tag, in: query, schema: {type: array, items: {type: string}}, explode: true, description: 'Only workers with this tag, given as key=value. If repeated, all must match.'}
      responses:
        '200':
          description: The workers.
          content: {application/json: {schema: {$ref: '#/components/schemas/Workers'}}}
        default: {$ref: '#/components/responses/Error'}
    post:
      summary: Create a worker. The response does not wait for it to load.
      description: |
        If the source is a path, the file is copied to the store of the node that
        receives the request, and to a majority of the voters that store code, before
        the response is sent (otherwise the request fails with no_quorum). Other nodes
        fetch it later. A URL is fetched by the node that loads the worker, and is
        replicated only then.

        Problems that can be detected immediately, including a file that is unreadable
        or too large, fail the request. Problems found during the load, including a
        missing file, put the worker in the state load_failed.
      operationId: createWorker
      x-roles: [admin]
      parameters: [{$ref: '#/components/parameters/timeout'}, {$ref: '#/components/parameters/idempotencyKey'}]
      requestBody: {required: true, content: {application/json: {schema: {$ref: '#/components/schemas/CreateWorkerRequest'}}}}
      responses:
        '201':
          description: The worker is recorded.
          content: {application/json: {schema: {$ref: '#/components/schemas/WorkerChanged'}}}
        default: {$ref: '#/components/responses/Error'}
  /v1/workers/{id}:
    parameters: [{$ref: '#/components/parameters/worker'}]
    get:
      summary: Get a worker with its source history.
      description: |
        The ETag header has the worker's etag.
      operationId: worker
      x-roles: [admin, read]
      parameters: [{$ref: '#/components/parameters/timeout'}, {$ref: '#/components/parameters/name'}, {$ref: '#/components/parameters/consistency'}]
      responses:
        '200':
          description: The worker.
          content: {application/json: {schema: {$ref: '#/components/schemas/Worker'}}}
        default: {$ref: '#/components/responses/Error'}
    delete:
      summary: Delete a worker in any state.
      description: |
        A running worker is asked to stop. The ID is never reused.
      operationId: deleteWorker
      x-roles: [admin]
      parameters: [{$ref: '#/components/parameters/timeout'}, {$ref: '#/components/parameters/name'}, {$ref: '#/components/parameters/idempotencyKey'}, {$ref: '#/components/parameters/ifMatch'}]
      requestBody: {required: false, content: {application/json: {schema: {$ref: '#/components/schemas/WorkerRequest'}}}}
      responses:
        '200': {$ref: '#/components/responses/Accepted'}
        default: {$ref: '#/components/responses/Error'}
  /v1/workers/{id}/logs:
    parameters: [{$ref: '#/components/parameters/worker'}]
    get:
      summary: Get the last lines of a worker's output.
      description: |
        Reads from the memory of the nodes that ran the worker, and waits up to 2 s for them.
      operationId: workerLogs
      x-roles: [admin]
      parameters: [{$ref: '#/components/parameters/timeout'}, {$ref: '#/components/parameters/name'}, {$ref: '#/components/parameters/consistency'}, {$ref: '#/components/parameters/limit'}]
      responses:
        '200':
          description: The output that is available.
          content: {application/json: {schema: {$ref: '#/components/schemas/WorkerLogs'}}}
        default: {$ref: '#/components/responses/Error'}
  /v1/workers/{id}/start:
    parameters: [{$ref: '#/components/parameters/worker'}]
    post:
      summary: Start a worker, immediately or as soon as it is loaded.
      description: |
        Fails with wrong_state if the worker's load has failed.
      operationId: startWorker
      x-roles: [admin]
      parameters: [{$ref: '#/components/parameters/timeout'}, {$ref: '#/components/parameters/name'}, {$ref: '#/components/parameters/idempotencyKey'}, {$ref: '#/components/parameters/ifMatch'}]
      requestBody: {required: false, content: {application/json: {schema: {$ref: '#/components/schemas/WorkerRequest'}}}}
      responses:
        '200':
          description: The change is applied. The response has the worker's state.
          content: {application/json: {schema: {$ref: '#/components/schemas/WorkerChanged'}}}
        '202':
          description: The worker is loading. The change takes effect afterwards.
          content: {application/json: {schema: {$ref: '#/components/schemas/WorkerChanged'}}}
        default: {$ref: '#/components/responses/Error'}
  /v1/workers/{id}/stop:
    parameters: [{$ref: '#/components/parameters/worker'}]
    post:
      summary: Stop a worker, or cancel a pending start.
      operationId: stopWorker
      x-roles: [admin]
      parameters: [{$ref: '#/components/parameters/timeout'}, {$ref: '#/components/parameters/name'}, {$ref: '#/components/parameters/idempotencyKey'}, {$ref: '#/components/parameters/ifMatch'}]
      requestBody: {required: false, content: {application/json: {schema: {$ref: '#/components/schemas/WorkerRequest'}}}}
      responses:
        '200':
          description: The change is applied. The response has the worker's state.
          content: {application/json: {schema: {$ref: '#/components/schemas/WorkerChanged'}}}
        '202':
          description: The worker is loading. The change takes effect afterwards.
          content: {application/json: {schema: {$ref: '#/components/schemas/WorkerChanged'}}}
        default: {$ref: '#/components/responses/Error'}
  /v1/workers/{id}/reload:
    parameters: [{$ref: '#/components/parameters/worker'}]
    post:
      summary: Reload a worker's code, and optionally change its settings.
      description: |
        A running worker keeps its old code and settings until the new code is ready, and
        also if the load fails. A failed worker runs again. Settings that are absent stay.
      operationId: reloadWorker
      x-roles: [admin]
      parameters: [{$ref: '#/components/parameters/timeout'}, {$ref: '#/components/parameters/name'}, {$ref: '#/components/parameters/idempotencyKey'}, {$ref: '#/components/parameters/ifMatch'}]
      requestBody: {required: false, content: {application/json: {schema: {$ref: '#/components/schemas/ReloadWorkerRequest'}}}}
      responses:
        '202':
          description: The worker is loading. The change takes effect afterwards.
          content: {application/json: {schema: {$ref: '#/components/schemas/WorkerChanged'}}}
        '200':
          description: The change is applied. The response has the worker's state.
          content: {application/json: {schema: {$ref: '#/components/schemas/WorkerChanged'}}}
        default: {$ref: '#/components/responses/Error'}
  /v1/workers/{id}/rollback:
    parameters: [{$ref: '#/components/parameters/worker'}]
    post:
      summary: Reload a worker's previous code.
      description: |
        A second rollback undoes the first. After a failed load, the worker returns to the
        code that was last loaded. Its settings stay.
      operationId: rollBackWorker
      x-roles: [admin]
      parameters: [{$ref: '#/components/parameters/timeout'}, {$ref: '#/components/parameters/name'}, {$ref: '#/components/parameters/idempotencyKey'}, {$ref: '#/components/parameters/ifMatch'}]
      requestBody: {required: false, content: {application/json: {schema: {$ref: '#/components/schemas/WorkerRequest'}}}}
      responses:
        '202':
          description: The worker is loading. The change takes effect afterwards.
          content: {application/json: {schema: {$ref: '#/components/schemas/WorkerChanged'}}}
        '200':
          description: The change is applied. The response has the worker's state.
          content: {application/json: {schema: {$ref: '#/components/schemas/WorkerChanged'}}}
        default: {$ref: '#/components/responses/Error'}
  /v1/workers/{id}/tags:
    parameters: [{$ref: '#/components/parameters/worker'}]
    put:
      summary: Replace all tags of a worker.
      operationId: tagWorker
      x-roles: [admin]
      parameters: [{$ref: '#/components/parameters/timeout'}, {$ref: '#/components/parameters/name'}, {$ref: '#/components/parameters/idempotencyKey'}, {$ref: '#/components/parameters/ifMatch'}]
      requestBody: {required: true, content: {application/json: {schema: {$ref: '#/components/schemas/WorkerTagsRequest'}}}}
      responses:
        '200':
          description: The change is applied. The response has the worker's state.
          content: {application/json: {schema: {$ref: '#/components/schemas/WorkerChanged'}}}
        '202':
          description: The worker is loading. The change takes effect afterwards.
          content: {application/json: {schema: {$ref: '#/components/schemas/WorkerChanged'}}}
        default: {$ref: '#/components/responses/Error'}
  /v1/artifacts:
    put:
      summary: Upload worker code of up to 16 MiB.
      description: |
        Stores the code on the node that receives the request and on a majority of the
        voters. A worker can then use sha256:DIGEST as its source. The code is kept
        while a worker refers to it, and for at least an hour.

        A node stores at most 4096 uploads or 1 GiB that no worker refers to, and
        refuses further uploads with 429 overloaded. The default timeout for the copy
        to the voters is 5 s plus 2 s per MiB.
      operationId: putArtifact
      x-roles: [admin]
      parameters: [{$ref: '#/components/parameters/timeout'}]
      requestBody: {required: true, content: {application/octet-stream: {schema: {type: string, format: binary}}}}
      responses:
        '200':
          description: Stored.
          content: {application/json: {schema: {$ref: '#/components/schemas/Artifact'}}}
        default: {$ref: '#/components/responses/Error'}
  /v1/schedules:
    get:
      summary: List schedules, ordered by name.
      description: |
        A schedule is listed from when it first has an owner. It is a workload of the
        group "schedules", whose routes pause, resume, move, pin and explain it.
      operationId: schedules
      x-roles: [admin, read]
      parameters:
        - {$ref: '#/components/parameters/timeout'}
        - {$ref: '#/components/parameters/consistency'}
        - {$ref: '#/components/parameters/limit'}
        - {$ref: '#/components/parameters/after'}
      responses:
        '200':
          description: The schedules, without their recent runs.
          content: {application/json: {schema: {$ref: '#/components/schemas/Schedules'}}}
        default: {$ref: '#/components/responses/Error'}
  /v1/schedules/{name}:
    get:
      summary: Get a schedule with its recent runs and skips.
      operationId: schedule
      x-roles: [admin, read]
      parameters: [{$ref: '#/components/parameters/schedule'}, {$ref: '#/components/parameters/timeout'}, {$ref: '#/components/parameters/name'}, {$ref: '#/components/parameters/consistency'}]
      responses:
        '200':
          description: The schedule.
          content: {application/json: {schema: {$ref: '#/components/schemas/Schedule'}}}
        default: {$ref: '#/components/responses/Error'}
    delete:
      summary: Delete the record of a schedule.
      description: |
        A schedule that is still declared starts anew, from the present time. A run in
        progress makes the request fail with wrong_state.
      operationId: deleteSchedule
      x-roles: [admin]
      parameters: [{$ref: '#/components/parameters/schedule'}, {$ref: '#/components/parameters/timeout'}, {$ref: '#/components/parameters/name'}, {$ref: '#/components/parameters/idempotencyKey'}]
      requestBody: {content: {application/json: {schema: {$ref: '#/components/schemas/ScheduleRequest'}}}}
      responses:
        '200': {$ref: '#/components/responses/Accepted'}
        default: {$ref: '#/components/responses/Error'}
  /v1/schedules/{name}/trigger:
    post:
      summary: Run a schedule now, or repeat a due time.
      description: |
        The run starts after any run in progress. Triggers that arrive before it starts
        make one run. While the retry of a failed run is pending, a trigger without due starts
        that retry instead. A paused or undeclared schedule is refused with wrong_state.

        With due, the run has that due time, and starts after any pending retry. A time that
        neither the expression nor a recent run has is refused with invalid_argument. The refusal is wrong_state if
        the time has yet to run, is running or awaits its retry, or if another trigger is pending.
        Until the run has started, further runs cannot be triggered.
      operationId: triggerSchedule
      x-roles: [admin]
      parameters: [{$ref: '#/components/parameters/schedule'}, {$ref: '#/components/parameters/timeout'}, {$ref: '#/components/parameters/name'}, {$ref: '#/components/parameters/idempotencyKey'}]
      requestBody: {content: {application/json: {schema: {$ref: '#/components/schemas/ScheduleRequest'}}}}
      responses:
        '202': {$ref: '#/components/responses/Accepted'}
        default: {$ref: '#/components/responses/Error'}
  /v1/jobs/record:
    post:
      summary: Record one execution of a job.
      description: |
        A record with a token is accepted only while the lease is held under that token.
      operationId: recordJob
      x-roles: [admin, client]
      parameters: [{$ref: '#/components/parameters/timeout'}, {$ref: '#/components/parameters/idempotencyKey'}]
      requestBody: {required: true, content: {application/json: {schema: {$ref: '#/components/schemas/RecordJobRequest'}}}}
      responses:
        '200':
          description: The new total.
          content: {application/json: {schema: {$ref: '#/components/schemas/JobRecorded'}}}
        default: {$ref: '#/components/responses/Error'}
  /v1/jobs:
    get:
      summary: List job records, ordered by key.
      description: |
        With the key parameter, the response always has a record. Its total is 0 if the
        job never ran.
      operationId: jobs
      x-roles: [admin, read, client]
      parameters:
        - {$ref: '#/components/parameters/timeout'}
        - {$ref: '#/components/parameters/consistency'}
        - {$ref: '#/components/parameters/limit'}
        - {$ref: '#/components/parameters/after'}
        - {name: key, in: query, schema: {type: string}, description: Only this key.}
        - {name: prefix, in: query, schema: {type: string}, description: Only keys with this prefix.}
      responses:
        '200':
          description: The records.
          content: {application/json: {schema: {$ref: '#/components/schemas/Jobs'}}}
        default: {$ref: '#/components/responses/Error'}
  /v1/history:
    get:
      summary: List past and current grants.
      description: |
        The first page has the newest grants, and later pages go back in time. Within a
        page, the oldest grant comes first. A grant and its overlap and slept entries share a
        token and are on one page, even if that page then exceeds the limit.
      operationId: history
      x-roles: [admin, read]
      parameters:
        - {$ref: '#/components/parameters/timeout'}
        - {$ref: '#/components/parameters/consistency'}
        - {$ref: '#/components/parameters/limit'}
        - {$ref: '#/components/parameters/after'}
        - {name: key, in: query, schema: {type: string}, description: Only this key.}
        - {name: since, in: query, schema: {$ref: '#/components/schemas/Revision'}, description: Only grants that began or ended after this revision.}
        - {name: locks, in: query, schema: {type: boolean, default: true}, description: 'With false, short locks are left out.'}
      responses:
        '200':
          description: The grants.
          content: {application/json: {schema: {$ref: '#/components/schemas/History'}}}
        default: {$ref: '#/components/responses/Error'}
  /v1/events:
    get:
      summary: Stream server-sent events, without gaps.
      description: |
        Each event has `id: REVISION.POSITION`, `event: TYPE` and an Event as its data.
        A reader that is too far behind gets one event of type resync, whose data is a
        Resync, and then the events that follow. The stream starts with an ID without data,
        and sends another every 15 seconds. A stream that is resumed from the last ID received,
        on any node, repeats no event.

        With since=0, the stream starts with all events that the cluster retains. If it has
        dropped others, a resync with initial set marks the point from which none is missing.
        There can be several while the reader catches up.

        A position from a cluster that has since been re-created or restored also causes a
        resync. To detect that in every case, send back the response header Miw-Cluster of the
        stream that the position came from. Without it, a node detects only a position that its
        own cluster cannot have sent.
      operationId: events
      x-roles: [admin, read]
      parameters:
        - {$ref: '#/components/parameters/timeout'}
        - {name: since, in: query, schema: {$ref: '#/components/schemas/Revision'}, description: Start after this revision. The default is the current revision.}
        - {name: type, in: query, schema: {type: string}, description: 'Comma-separated event types, or prefixes such as lease.*.'}
        - {name: key, in: query, schema: {type: string}, description: Only events for this key.}
        - {name: Last-Event-ID, in: header, schema: {type: string}, description: 'The last ID received. REVISION alone, or with position 0, resumes after the whole revision.'}
        - {name: Miw-Cluster, in: header, schema: {type: string}, description: The ID of the cluster that the position came from.}
      responses:
        '200':
          description: The stream.
          content: {text/event-stream: {schema: {$ref: '#/components/schemas/Event'}}}
        default: {$ref: '#/components/responses/Error'}
  /v1/events/recent:
    get:
      summary: List the newest events that the node still has.
      description: |
        The first page has the newest events, and later pages go back in time. Within a page,
        the oldest event comes first. A stream whose since is the revision of the first page
        continues that page without a gap or a repeat.
      operationId: recentEvents
      x-roles: [admin, read]
      parameters:
        - {$ref: '#/components/parameters/timeout'}
        - {$ref: '#/components/parameters/consistency'}
        - {$ref: '#/components/parameters/limit'}
        - {$ref: '#/components/parameters/after'}
        - {name: type, in: query, schema: {type: string}, description: 'Comma-separated event types, or prefixes such as lease.*.'}
        - {name: key, in: query, schema: {type: string}, description: Only events for this key.}
      responses:
        '200':
          description: The events.
          content: {application/json: {schema: {$ref: '#/components/schemas/RecentEvents'}}}
        default: {$ref: '#/components/responses/Error'}
components:
  securitySchemes:
    token: {type: http, scheme: bearer, description: Required over TCP if the node has a token file. The unix socket needs no token.}
  parameters:
    timeout: {name: timeout, in: query, schema: {$ref: '#/components/schemas/Duration'}, description: 'Deadline of the request. The default is 5s, plus the wait for an acquire, and 2m for leave. Event streams and backups have no default and end at the deadline if one is given.'}
    consistency: {name: consistency, in: query, schema: {type: string, default: local}, description: 'local, bounded:200ms (or another duration) or linearizable.'}
    limit: {name: limit, in: query, schema: {type: integer, minimum: 1, default: 1000}, description: Maximum number of entries. Values above 10000 are reduced to 10000.}
    after: {name: after, in: query, schema: {type: string}, description: The next field of the previous page.}
    name: {name: name, in: query, schema: {type: string}, description: 'The name or ID, if the path has - in its place. Use it for ., .. and names with a slash, which a proxy may change in a path.'}
    node: {name: Miw-Node, in: header, schema: {type: string}, description: A node with another ID refuses the request with wrong_state.}
    group: {name: name, in: path, required: true, schema: {type: string, maxLength: 128}, description: Group name.}
    schedule: {name: name, in: path, required: true, schema: {type: string}, description: Schedule name.}
    instance: {name: id, in: path, required: true, schema: {type: string}, description: Instance ID.}
    worker: {name: id, in: path, required: true, schema: {type: string}, description: Worker ID.}
    ifMatch: {name: If-Match, in: header, schema: {type: string}, description: 'The etag that the record must have, an integer with or without quotes. A mismatch fails with etag_mismatch.'}
    session: {name: id, in: path, required: true, schema: {type: string}, description: Session ID.}
    idempotencyKey: {name: Idempotency-Key, in: header, schema: {type: string, maxLength: 256}, description: 'Request ID of the command. For 10 minutes, a retry with the same key gets the result of the first request.'}
  responses:
    Health:
      description: The check passed.
      content: {application/json: {schema: {$ref: '#/components/schemas/Health'}}}
    Accepted:
      description: The change is committed. Its effects may still be in progress.
      content: {application/json: {schema: {$ref: '#/components/schemas/Accepted'}}}
    Error:
      description: An error. Nothing was changed, unless the code is uncertain, in which case the outcome is unknown.
      content: {application/json: {schema: {$ref: '#/components/schemas/Error'}}}
  schemas:
    Duration: {type: string, description: 'A Go duration such as 1m30s. Requests may also use d, which is 24 hours.'}
    Time: {type: string, format: date-time}
    Token: {type: integer, format: int64, description: Fencing token. It strictly increases across all grants.}
    Revision: {type: integer, format: int64}
    Tags: {type: object, additionalProperties: {type: string, maxLength: 1024}, maxProperties: 50, description: Keys have up to 128 bytes.}
    Labels: {type: object, additionalProperties: {type: string}}
    Error:
      type: object
      required: [error, revision]
      properties:
        error: {$ref: '#/components/schemas/ErrorBody'}
        revision: {$ref: '#/components/schemas/Revision'}
    ErrorBody:
      type: object
      required: [code, message]
      properties:
        code:
          type: string
          enum: [already_exists, closing, draining, etag_mismatch, internal, invalid_argument, lease_held, no_quorum, not_found, not_ready, overloaded, permission_denied, session_expired, stale_token, unauthenticated, uncertain, wait_timeout, wrong_state]
        message: {type: string}
        detail: {description: 'Depends on the code. lease_held: the Lease. invalid_argument for a group or an oversized collection: faults, a list of messages. uncertain: boot and seq, which identify the command on this node. no_quorum and not_ready: an ErrorReason, if one of its reasons applies.'}
    Health:
      type: object
      required: [revision, ok]
      properties:
        revision: {$ref: '#/components/schemas/Revision'}
        ok: {type: boolean}
    Access:
      type: object
      required: [revision, role]
      properties:
        revision: {$ref: '#/components/schemas/Revision'}
        role: {type: string, enum: [admin, read, client, none], description: 'admin where no token is required, and none for a missing or wrong token.'}
    Status:
      type: object
      properties:
        revision: {$ref: '#/components/schemas/Revision'}
        age: {$ref: '#/components/schemas/Duration'}
        node_id: {type: string}
        instance_id: {type: string}
        boot: {type: integer, format: int64}
        cluster_id: {type: string}
        generation: {type: integer, format: int64}
        version: {type: integer}
        role: {type: string, enum: [leader, follower, candidate, learner, none]}
        leader_id: {type: string}
        term: {type: integer, format: int64}
        commit_index: {type: integer, format: int64}
        applied_index: {type: integer, format: int64}
        ready: {type: boolean}
        ready_reason: {type: string}
        draining: {type: boolean}
        quorum: {$ref: '#/components/schemas/Quorum'}
        unavailable_voters: {type: array, items: {type: string}, description: The node IDs of the voters that do not respond or cannot vote. Absent if there are none.}
        warnings: {type: array, items: {type: string}, description: 'Conditions that need attention although the node works, such as an open port or a slow disk. The text is for humans and may change.'}
        grant_bar: {$ref: '#/components/schemas/Duration', description: 'Present while the cluster grants no lease, for example after a recovery. It is the total time that a leader must serve before grants resume, not the time remaining.'}
        grant_bar_reason: {type: string, description: 'Present with grant_bar: a sentence that explains it. The text is for humans and may change.'}
        recovery_wait: {type: string, description: 'What an automatic recovery is waiting for. It is absent if the node knows a leader or runs without --auto-recover. The text is for humans and may change.'}
        last_recovery: {$ref: '#/components/schemas/Recovery'}
        paused_singletons: {type: array, items: {$ref: '#/components/schemas/PausedSingleton'}, description: Absent if there are none.}
        rollback: {type: string, enum: [possible, impossible, unknown], description: 'Whether an earlier release of miwnode can still run in the cluster. Outside an upgrade, impossible is normal. It does not concern your own code.'}
        rollback_reason: {type: string, description: 'Explains rollback, and what a pending upgrade waits for. The text is for humans and may change.'}
        attention: {type: array, maxItems: 100, items: {$ref: '#/components/schemas/AttentionItem'}, description: 'The work of the whole cluster that needs attention, by kind and key. The node updates it every second, whatever the consistency of the request.'}
        attention_counts: {type: object, additionalProperties: {type: integer}, description: 'The number of entries of each kind, including those that the list omits. The metric miw_attention has the same values.'}
        attention_total: {type: integer, minimum: 0, description: The sum of attention_counts.}
    Recovery:
      type: object
      description: The automatic recovery that began this generation. It is absent if there was none.
      required: [at, node_id]
      properties:
        at: {type: string, format: date-time}
        node_id: {type: string, description: The survivor whose state was kept.}
        last_leader_contact: {type: string, format: date-time, description: 'When that survivor last heard from a leader, or the time of its newest event if it had restarted since. Later writes are lost. It is absent if unknown.'}
    AttentionItem:
      type: object
      required: [kind, key, detail, since]
      properties:
        kind: {type: string, enum: [stuck, stalled, refused, unowned, overdue, failing, displaced, held, overridden]}
        key: {type: string, description: 'The key of a lease, or the name of a group.'}
        name: {type: string, description: 'The name of the worker, if the key is that of one.'}
        detail: {type: string, description: 'One line for humans, which may change. The text of a failure is hidden from the client role, and that of a worker also from the read role.'}
        since: {type: string, format: date-time}
    Quorum:
      type: object
      properties:
        voters: {type: integer}
        alive: {type: integer}
        ok: {type: boolean}
        failure_tolerance: {type: integer, minimum: 0, description: How many more voters can fail before the quorum is lost; 0 without a quorum.}
    Members:
      type: object
      properties:
        revision: {$ref: '#/components/schemas/Revision'}
        age: {$ref: '#/components/schemas/Duration'}
        members: {type: array, items: {$ref: '#/components/schemas/Member'}}
        next: {type: string}
    Member:
      type: object
      properties:
        node_id: {type: string}
        addr: {type: string}
        api_addr: {type: string}
        zone: {type: string}
        labels: {$ref: '#/components/schemas/Labels'}
        voter: {type: boolean}
        leader: {type: boolean}
        gossip: {type: string, enum: [alive, suspect, dead, left, unknown], description: unknown means that the responding node has had no gossip about the member since it started.}
        version: {type: integer}
        last_contact: {$ref: '#/components/schemas/Duration'}
        lag: {type: integer, format: int64, description: 'Log entries that the member had not applied at its last report, although another member had them a second earlier. It is absent if unknown.'}
        release: {type: string, maxLength: 64, description: The version of miwnode that the member runs. It is absent until the member reports it.}
        certificate_expires_at: {$ref: '#/components/schemas/Time', description: 'When the member''s certificate expires. Of its own, its CAs'' and its API''s certificates, the most urgent one counts. It is absent if the member has reported none.'}
        certificate_expiring: {type: boolean, description: Less than a tenth of that certificate's lifetime is left. Absent means false.}
    Instances:
      type: object
      properties:
        revision: {$ref: '#/components/schemas/Revision'}
        age: {$ref: '#/components/schemas/Duration'}
        instances: {type: array, items: {$ref: '#/components/schemas/Instance'}}
        next: {type: string}
    Instance:
      type: object
      properties:
        instance_id: {type: string}
        node_id: {type: string}
        name: {type: string}
        joined_at: {$ref: '#/components/schemas/Time'}
        joined_revision: {$ref: '#/components/schemas/Revision'}
        draining: {type: boolean}
        cordoned: {type: boolean}
        drain: {$ref: '#/components/schemas/Mark'}
        cordon: {$ref: '#/components/schemas/Mark'}
        zone: {type: string}
        labels: {$ref: '#/components/schemas/Labels'}
        leases: {type: integer}
        work: {type: integer, description: 'The singletons, workloads, schedules and workers that the instance holds.'}
    Mark:
      type: object
      properties:
        reason: {type: string}
        by: {type: string}
        at: {$ref: '#/components/schemas/Time'}
        expires_in: {$ref: '#/components/schemas/Duration'}
    MarkRequest:
      type: object
      additionalProperties: false
      properties:
        reason: {type: string}
        by: {type: string}
        expires_in: {$ref: '#/components/schemas/Duration'}
    Accepted:
      type: object
      properties:
        revision: {$ref: '#/components/schemas/Revision'}
    OpenSessionRequest:
      type: object
      additionalProperties: false
      required: [ttl]
      description: An ephemeral node refuses a ttl above its grant delay, 40s by default.
      properties:
        ttl: {$ref: '#/components/schemas/Duration'}
        name: {type: string}
        labels: {$ref: '#/components/schemas/Labels'}
        instance: {type: boolean}
    Session:
      type: object
      properties:
        revision: {$ref: '#/components/schemas/Revision'}
        session_id: {type: string}
        ttl: {$ref: '#/components/schemas/Duration'}
        trusted_for: {$ref: '#/components/schemas/Duration'}
        instance_id: {type: string}
    KeptAlive:
      type: object
      properties:
        revision: {$ref: '#/components/schemas/Revision'}
        ttl: {$ref: '#/components/schemas/Duration'}
        trusted_for: {$ref: '#/components/schemas/Duration'}
        leases: {type: array, items: {$ref: '#/components/schemas/KeptLease'}, description: Absent if unchanged is true.}
        leases_revision: {$ref: '#/components/schemas/Revision', description: Identifies the list. It is present if the request has Miw-Leases-Revision or Miw-Leases-Since and the session has ever held a lease.}
        since: {$ref: '#/components/schemas/Revision', description: 'The value of Miw-Leases-Since, if leases has only the leases that are new or have changed since that list.'}
        ended: {type: array, items: {type: integer, format: int64}, description: 'With since, the tokens that are no longer in the list.'}
        unchanged: {type: boolean, description: The list that the request named is still current.}
        crowded: {type: boolean, description: The node serves many clients. One that knows another node should use that.}
        repeat_after: {$ref: '#/components/schemas/Duration', description: 'Present if the cluster has many sessions. Wait this long for a response before repeating a request, unless that would cost a lease.'}
    SessionChange:
      type: object
      properties:
        revision: {$ref: '#/components/schemas/Revision'}
        changed_revision: {$ref: '#/components/schemas/Revision', description: A keep-alive with at least this revision reports the change.}
    KeptLease:
      type: object
      properties:
        key: {type: string}
        token: {$ref: '#/components/schemas/Token'}
        state: {type: string, enum: [held, transferring, revoked]}
        group: {type: string}
        workload: {type: string}
    Leases:
      type: object
      properties:
        revision: {$ref: '#/components/schemas/Revision'}
        age: {$ref: '#/components/schemas/Duration'}
        leases: {type: array, items: {$ref: '#/components/schemas/Lease'}}
        next: {type: string}
        paused_singletons: {type: array, items: {$ref: '#/components/schemas/PausedSingleton'}, description: Those that match the key or prefix. Only the first page has them.}
    PausedSingleton:
      type: object
      properties:
        key: {type: string}
        reason: {type: string}
        by: {type: string}
        at: {$ref: '#/components/schemas/Time'}
        expires_in: {$ref: '#/components/schemas/Duration'}
    MoveRequest:
      type: object
      additionalProperties: false
      required: [key, to]
      properties:
        key: {type: string}
        to: {type: string, description: An instance ID.}
        reason: {type: string}
        by: {type: string}
    PauseRequest:
      type: object
      additionalProperties: false
      required: [key]
      properties:
        key: {type: string}
        reason: {type: string}
        by: {type: string}
        expires_in: {$ref: '#/components/schemas/Duration'}
    Lease:
      type: object
      properties:
        key: {type: string}
        token: {$ref: '#/components/schemas/Token'}
        holder: {$ref: '#/components/schemas/Holder'}
        ttl: {$ref: '#/components/schemas/Duration'}
        acquired_at: {$ref: '#/components/schemas/Time'}
        acquired_revision: {$ref: '#/components/schemas/Revision'}
        state: {type: string, enum: [held, transferring, revoked, barred]}
        min_hold: {$ref: '#/components/schemas/Duration', description: The minimum hold. It counts from acquired_at and is absent once it has ended.}
        group: {type: string, description: The group that granted the lease.}
        stuck: {$ref: '#/components/schemas/Stuck'}
        successor: {type: string}
        by: {type: string}
        reason: {type: string}
        waiters: {type: integer, description: 'For a slot, the waiters of the key that it belongs to.'}
        limit: {type: integer, description: The limit with which a slot was acquired. Other leases omit it.}
        singleton: {type: boolean, description: 'The holder is a singleton, which can be paused.'}
        once: {type: boolean, description: The holder is work that runs once.}
    Holder:
      type: object
      properties:
        name: {type: string}
        instance_id: {type: string}
        node_id: {type: string}
        who: {type: string}
    AcquireRequest:
      type: object
      additionalProperties: false
      required: [key, session_id]
      properties:
        key: {type: string, minLength: 1, maxLength: 512}
        session_id: {type: string}
        holder: {type: string, description: Name of the holder within the session. The default is the session itself.}
        wait: {$ref: '#/components/schemas/Duration'}
        lock_delay: {$ref: '#/components/schemas/Duration'}
        min_hold: {$ref: '#/components/schemas/Duration'}
        limit: {type: integer, minimum: 1, maximum: 1000, default: 1, description: 'How many holders the key admits at once. Above 1, the key may have at most 508 bytes.'}
    Acquired:
      type: object
      properties:
        revision: {$ref: '#/components/schemas/Revision'}
        key: {type: string, description: 'The key of the lease, which is KEY#SLOT for a slot.'}
        slot: {type: integer, description: 'The slot, from 0. It is present only with a limit above 1.'}
        token: {$ref: '#/components/schemas/Token'}
        inherit: {type: boolean, description: 'The node will not withdraw the grant, so it is valid for as long as the session was before the first request with this holder name.'}
    ReleaseRequest:
      type: object
      additionalProperties: false
      required: [key, token, session_id]
      properties:
        key: {type: string}
        token: {$ref: '#/components/schemas/Token'}
        session_id: {type: string}
        failure: {type: string, description: 'Reports that the run failed, and why. It is cut to 512 bytes, and control characters become spaces.'}
    BatchRequest:
      type: object
      additionalProperties: false
      required: [items]
      properties:
        items: {type: array, maxItems: 256, items: {$ref: '#/components/schemas/BatchItem'}}
    BatchItem:
      type: object
      description: Exactly one of the fields. An acquire must not have a wait.
      additionalProperties: false
      minProperties: 1
      maxProperties: 1
      properties:
        acquire: {$ref: '#/components/schemas/AcquireRequest'}
        release: {$ref: '#/components/schemas/ReleaseRequest'}
        keepalive: {$ref: '#/components/schemas/BatchKeepAlive'}
    BatchKeepAlive:
      type: object
      additionalProperties: false
      required: [session_id]
      properties:
        session_id: {type: string}
        leases_since: {type: integer, format: int64, description: As the header Miw-Leases-Since. The default is 0.}
    BatchResponse:
      type: object
      required: [revision, results]
      properties:
        revision: {$ref: '#/components/schemas/Revision'}
        results: {type: array, items: {$ref: '#/components/schemas/BatchResult'}}
    BatchResult:
      type: object
      description: The response that the item would get on its own route.
      required: [status, body]
      properties:
        status: {type: integer, description: An HTTP status.}
        body:
          anyOf:
            - {$ref: '#/components/schemas/Acquired'}
            - {$ref: '#/components/schemas/KeptAlive'}
            - {$ref: '#/components/schemas/Error'}
            - {$ref: '#/components/schemas/Accepted'}
    StuckRequest:
      type: object
      additionalProperties: false
      required: [key, token, session_id]
      properties:
        key: {type: string}
        token: {$ref: '#/components/schemas/Token'}
        session_id: {type: string}
        detail: {type: string, description: The reason and the stack of the work. It is cut to 16 KiB.}
    TransferRequest:
      type: object
      additionalProperties: false
      required: [key, token, to]
      properties:
        key: {type: string}
        token: {$ref: '#/components/schemas/Token'}
        to: {type: string, description: Instance ID.}
        reason: {type: string}
        by: {type: string}
    RevokeRequest:
      type: object
      additionalProperties: false
      required: [key, token]
      properties:
        key: {type: string}
        token: {$ref: '#/components/schemas/Token'}
        reason: {type: string}
        by: {type: string}
    CheckpointRequest:
      type: object
      additionalProperties: false
      required: [key, token]
      properties:
        key: {type: string, minLength: 1, maxLength: 512}
        token: {$ref: '#/components/schemas/Token'}
        sequence: {type: integer, format: int64, minimum: 1, description: Orders the writes of one grant. It is required unless done is set.}
        value: {type: string, contentEncoding: base64, description: At most 64 KiB before encoding. The default is an empty value.}
        done: {type: boolean, description: 'Records that work which runs once has succeeded, and keeps the stored value. It excludes sequence and value.'}
        delete: {type: boolean, description: 'Deletes the stored value, if there is one, and the checkpoint unless it is done. It excludes value and done.'}
    Checkpoints:
      type: object
      properties:
        revision: {$ref: '#/components/schemas/Revision'}
        age: {$ref: '#/components/schemas/Duration'}
        checkpoints: {type: array, items: {$ref: '#/components/schemas/Checkpoint'}}
        deleted_sequence: {type: integer, format: int64, description: The sequence of the last delete by the current grant of the requested key.}
        next: {type: string}
    Checkpoint:
      type: object
      properties:
        key: {type: string}
        size: {type: integer, description: The size of the value in bytes.}
        token: {type: integer, format: int64, description: 'The token of the grant that wrote the value, or 0 if there is no value.'}
        sequence: {type: integer, format: int64, description: 'The sequence of that write, or 0 if there is no value.'}
        done: {type: boolean}
        updated_at: {$ref: '#/components/schemas/Time'}
        value: {type: string, contentEncoding: base64, description: 'Absent in a list, for the role read, and if there is no value.'}
    StepDownRequest:
      type: object
      additionalProperties: false
      properties:
        to: {type: string, description: Node ID.}
    Groups:
      type: object
      properties:
        revision: {$ref: '#/components/schemas/Revision'}
        age: {$ref: '#/components/schemas/Duration'}
        groups: {type: array, items: {$ref: '#/components/schemas/Group'}}
        next: {type: string}
    Group:
      type: object
      properties:
        revision: {$ref: '#/components/schemas/Revision'}
        age: {$ref: '#/components/schemas/Duration'}
        name: {type: string}
        assigner: {type: string, enum: [sticky, balanced, primary, custom]}
        rebalance: {type: string, enum: [immediate, graceful]}
        max_moves: {type: integer, description: Limit on concurrent moves. 0 means a tenth of the group.}
        by: {type: string}
        updated_at: {$ref: '#/components/schemas/Time'}
        inputs: {type: integer, format: int64}
        planned_inputs: {type: integer, format: int64}
        planned_at: {$ref: '#/components/schemas/Time'}
        planner: {type: string, description: Instance ID.}
        counts: {type: object, additionalProperties: {type: integer}}
        members: {type: array, items: {$ref: '#/components/schemas/GroupMember'}}
        workloads: {type: array, items: {$ref: '#/components/schemas/GroupWorkload'}}
        pins: {type: array, items: {$ref: '#/components/schemas/Pin'}}
        next: {type: string}
    GroupMember:
      type: object
      properties:
        instance_id: {type: string}
        node_id: {type: string}
        name: {type: string}
        zone: {type: string}
        declares: {type: string, enum: [all, catalog, keys, runtimes]}
        runtimes: {type: array, items: {type: string}}
        capacity: {type: number}
        embedded: {type: boolean}
        draining: {type: boolean}
        cordoned: {type: boolean}
        joined_at: {$ref: '#/components/schemas/Time'}
        workloads: {type: integer}
        load: {type: number, minimum: 0, description: The sum of the measured loads of the workloads that it owns. It is absent if the group has no loads.}
    GroupWorkload:
      type: object
      properties:
        key: {type: string}
        display_name: {type: string}
        weight: {type: number}
        load: {type: number, minimum: 0, description: 'The load per second that its owners last reported. It is absent until it has been measured.'}
        labels: {$ref: '#/components/schemas/Labels'}
        status: {type: string, enum: [active, transferring, inactive, paused, stuck, failed]}
        owner: {type: string, description: Instance ID.}
        node_id: {type: string}
        name: {type: string}
        token: {$ref: '#/components/schemas/Token'}
        since: {$ref: '#/components/schemas/Time'}
        successor: {type: string, description: Instance ID.}
        preparing: {type: boolean}
        by: {type: string}
        reason: {type: string}
        pin: {$ref: '#/components/schemas/Pin'}
        pause: {$ref: '#/components/schemas/Mark'}
        failure: {$ref: '#/components/schemas/Failure'}
        stuck: {$ref: '#/components/schemas/Stuck'}
        last_owner: {$ref: '#/components/schemas/LastOwner'}
    Pin:
      type: object
      properties:
        workload: {type: string}
        instance_id: {type: string}
        node_id: {type: string}
        reason: {type: string}
        by: {type: string}
        at: {$ref: '#/components/schemas/Time'}
        expires_in: {$ref: '#/components/schemas/Duration'}
    Failure:
      type: object
      properties:
        instance_id: {type: string}
        count: {type: integer}
        error: {type: string}
        at: {$ref: '#/components/schemas/Time'}
    Stuck:
      type: object
      properties:
        at: {$ref: '#/components/schemas/Time'}
        detail: {type: string}
    LastOwner:
      type: object
      properties:
        instance_id: {type: string}
        node_id: {type: string}
        name: {type: string}
        ended_at: {$ref: '#/components/schemas/Time'}
        end_reason: {type: string, enum: [released, expired, revoked, moved, closed, restarted, crashed]}
    PutGroupRequest:
      type: object
      additionalProperties: false
      required: [workloads]
      properties:
        assigner: {type: string, enum: [sticky, balanced, primary, custom], default: sticky}
        rebalance: {type: string, enum: [immediate, graceful], default: graceful}
        max_moves: {type: integer, minimum: 0, maximum: 10000, description: Limit on concurrent moves. 0 means a tenth of the group.}
        workloads: {type: array, items: {$ref: '#/components/schemas/WorkloadRequest'}, maxItems: 10000}
        by: {type: string}
    WorkloadRequest:
      type: object
      additionalProperties: false
      required: [key]
      properties:
        key: {type: string, minLength: 1, maxLength: 383}
        display_name: {type: string}
        weight: {type: number, exclusiveMinimum: 0, default: 1}
        labels: {$ref: '#/components/schemas/Labels'}
    GroupPut:
      type: object
      properties:
        revision: {$ref: '#/components/schemas/Revision'}
        workloads: {type: integer}
        catalog_hash: {type: string}
    DeleteGroupRequest:
      type: object
      additionalProperties: false
      properties:
        by: {type: string}
    JoinRequest:
      type: object
      additionalProperties: false
      required: [session_id]
      properties:
        session_id: {type: string}
        workloads: {type: array, items: {type: string}, description: The workloads that the member can run. The default is all.}
        capacity: {type: number, minimum: 0, description: The most total weight that the member accepts. 0 means no limit.}
    Joined:
      type: object
      properties:
        revision: {$ref: '#/components/schemas/Revision'}
        instance_id: {type: string}
    LeaveRequest:
      type: object
      additionalProperties: false
      required: [session_id]
      properties:
        session_id: {type: string}
    LoadsRequest:
      type: object
      additionalProperties: false
      required: [session_id]
      properties:
        session_id: {type: string}
        samples: {type: array, maxItems: 10000, items: {$ref: '#/components/schemas/LoadSample'}}
    LoadSample:
      type: object
      additionalProperties: false
      required: [workload, token, seconds]
      properties:
        workload: {type: string}
        token: {$ref: '#/components/schemas/Token'}
        amount: {type: number, format: double, minimum: 0, description: 'The load since the previous sample, or since the grant, in a unit that the members agree on. Omit it if the work has reported nothing: the workload then keeps its load for an hour. 0 means that it is idle.'}
        seconds: {type: number, format: double, maximum: 1000000000, description: The length of that time. It must be above 0.}
        meter: {type: string, contentEncoding: base64, description: 'What the last response returned for this grant. It is opaque. Without it, or if the node cannot read it, the measurement starts again.'}
    LoadsSampled:
      type: object
      properties:
        revision: {$ref: '#/components/schemas/Revision'}
        meters: {type: array, items: {type: string, contentEncoding: base64}, description: 'One for each sample, in order.'}
    SteerRequest:
      type: object
      additionalProperties: false
      required: [workload]
      properties:
        workload: {type: string}
        to: {type: string, description: Instance ID. Only for move and pin.}
        reason: {type: string}
        by: {type: string}
        expires_in: {$ref: '#/components/schemas/Duration'}
    Why:
      type: object
      properties:
        revision: {$ref: '#/components/schemas/Revision'}
        age: {$ref: '#/components/schemas/Duration'}
        group: {type: string}
        workload: {type: string}
        status: {type: string, enum: [active, transferring, inactive, paused, stuck, failed]}
        owner: {type: string}
        successor: {type: string}
        pause: {$ref: '#/components/schemas/Mark', description: Only for a singleton.}
        because: {type: array, items: {type: string}}
        instances: {type: array, items: {$ref: '#/components/schemas/Judgement'}}
    Judgement:
      type: object
      properties:
        instance_id: {type: string}
        can: {type: boolean}
        because: {type: string}
    PlanRequest:
      type: object
      additionalProperties: false
      properties:
        without: {oneOf: [{type: string}, {type: array, items: {type: string}}], description: Instance IDs.}
        add: {type: integer, minimum: 0, maximum: 1000}
    Plan:
      type: object
      properties:
        revision: {$ref: '#/components/schemas/Revision'}
        age: {$ref: '#/components/schemas/Duration'}
        inputs: {type: integer, format: int64}
        moves: {type: array, items: {$ref: '#/components/schemas/PlannedMove'}}
        loads: {type: array, items: {$ref: '#/components/schemas/PlannedLoad'}, description: 'One entry for each member, and then for each added instance. It is absent if the group has no loads.'}
    PlannedLoad:
      type: object
      properties:
        instance_id: {type: string}
        before: {type: number, minimum: 0, description: The sum of the measured loads of the workloads that it owns.}
        after: {type: number, minimum: 0, description: 'That sum after all moves, including later ones and those under way.'}
    PlannedMove:
      type: object
      properties:
        workload: {type: string}
        from: {type: string}
        to: {type: string}
        because: {type: string}
        later: {type: boolean}
        load: {type: number, minimum: 0, description: The load per second of the workload. It is absent until it has been measured.}
    RecordJobRequest:
      type: object
      additionalProperties: false
      required: [key]
      properties:
        key: {type: string}
        lease_key: {type: string}
        token: {$ref: '#/components/schemas/Token'}
        outcome: {type: string, default: done, description: 'The outcome started opens a run. Any other outcome closes it, as does the end of the lease (outcome lost). It is cut to 64 bytes, and control characters become spaces.'}
        detail: {type: string, description: 'It is cut to 512 bytes, and control characters other than newlines and tabs become spaces.'}
    JobRecorded:
      type: object
      properties:
        revision: {$ref: '#/components/schemas/Revision'}
        total: {type: integer, format: int64}
    Jobs:
      type: object
      properties:
        revision: {$ref: '#/components/schemas/Revision'}
        age: {$ref: '#/components/schemas/Duration'}
        jobs: {type: array, items: {$ref: '#/components/schemas/Job'}}
        next: {type: string}
    Job:
      type: object
      properties:
        key: {type: string}
        total: {type: integer, format: int64}
        owner: {type: string}
        node_id: {type: string}
        last_at: {$ref: '#/components/schemas/Time'}
        recent: {type: array, items: {$ref: '#/components/schemas/JobRun'}}
    JobRun:
      type: object
      properties:
        at: {$ref: '#/components/schemas/Time'}
        ended_at: {$ref: '#/components/schemas/Time'}
        token: {$ref: '#/components/schemas/Token'}
        lease_key: {type: string}
        instance_id: {type: string}
        node_id: {type: string}
        name: {type: string}
        outcome: {type: string}
        detail: {type: string}
        due: {$ref: '#/components/schemas/Time', description: 'For a schedule: the due time, the last skipped time, or the time of a trigger without due, which has milliseconds.'}
        attempt: {type: integer, description: 'For a run of a schedule: 1, or more for the retry of a failed or lost run.'}
        manual: {type: boolean, description: The run was triggered.}
        skipped: {type: integer, format: int64, description: The number of due times from first_skipped to due that did not run. The detail is the reason.}
        first_skipped: {$ref: '#/components/schemas/Time'}
    Schedules:
      type: object
      properties:
        revision: {$ref: '#/components/schemas/Revision'}
        age: {$ref: '#/components/schemas/Duration'}
        schedules: {type: array, items: {$ref: '#/components/schemas/Schedule'}}
        next: {type: string}
    Schedule:
      type: object
      description: In a list, revision, age, retry_lost and recent are absent.
      properties:
        revision: {$ref: '#/components/schemas/Revision'}
        age: {$ref: '#/components/schemas/Duration'}
        name: {type: string}
        expression: {type: string, description: That of the latest owner. A change emits the event schedule.defined.}
        zone: {type: string}
        status: {type: string, enum: [idle, running, waiting, retrying, stuck, paused, unassigned, undeclared], description: The owner of a waiting schedule runs as many others of its set as MaxConcurrent allows. A retrying schedule waits for retry_at. The run of a stuck schedule was asked to stop and has not returned. An unassigned schedule has no owner. No running instance has an undeclared one.}
        owner: {type: string, description: Instance ID.}
        node_id: {type: string}
        pause: {$ref: '#/components/schemas/Mark'}
        triggered_at: {$ref: '#/components/schemas/Time', description: Set from the event schedule.triggered until the run starts.}
        triggered_due: {$ref: '#/components/schemas/Time', description: 'The due time that this trigger repeats, if any.'}
        retry_at: {$ref: '#/components/schemas/Time', description: 'When last_run, which has failed, is to be retried. No other run starts before that.'}
        retry_lost: {type: boolean, description: 'Set if last_run was lost and is to be started again.'}
        next_due: {$ref: '#/components/schemas/Time', description: 'The first due time that is neither started nor skipped, without jitter. It is absent if the schedule is paused or undeclared, and in the past if it is behind.'}
        last_run: {$ref: '#/components/schemas/JobRun', description: The latest run that was started. It is never a skip.}
        last_outcome: {$ref: '#/components/schemas/JobRun', description: The latest skip or run that has ended. It stays while the next run is in progress.}
        last_success_at: {$ref: '#/components/schemas/Time', description: When the latest successful run ended.}
        counts: {type: object, additionalProperties: {type: integer, format: int64}, description: 'Runs that succeeded, failed or were lost, and due times that were skipped.'}
        recent: {type: array, items: {$ref: '#/components/schemas/JobRun'}, description: 'The last 32 runs and skips, oldest first.'}
    ScheduleRequest:
      type: object
      additionalProperties: false
      properties:
        by: {type: string}
        due: {type: string, format: date-time, description: 'For a trigger: the past due time to repeat.'}
    CreateWorkerRequest:
      type: object
      additionalProperties: false
      required: [name, runtime, source]
      properties:
        name: {type: string, minLength: 1, maxLength: 256, description: 'A name that is in use fails with already_exists.'}
        runtime: {type: string, description: 'exec, wasm or func. Programs that embed a node may add others.'}
        source: {type: string, maxLength: 2048, description: 'A path on the node that receives the request, an https URL, sha256:DIGEST of an artifact or, for the func runtime, the name of a function.'}
        sha256: {type: string, description: 'Expected digest of the code, in hex. Required for a URL.'}
        args: {type: array, items: {type: string}, maxItems: 256}
        env: {type: object, additionalProperties: {type: string}, maxProperties: 256}
        config: {description: Any JSON value of up to 64 KiB. It is passed to each run.}
        tags: {$ref: '#/components/schemas/Tags'}
        restart: {type: string, enum: [on_failure, always, never], default: on_failure}
        stall_timeout: {$ref: '#/components/schemas/Duration'}
        start: {type: boolean, description: Start the worker once it is loaded.}
        by: {type: string}
    ReloadWorkerRequest:
      type: object
      additionalProperties: false
      properties:
        source: {type: string, maxLength: 2048, description: The default is the current source.}
        sha256: {type: string}
        args: {type: array, items: {type: string}, maxItems: 256, description: Replaces all arguments.}
        env: {type: object, additionalProperties: {type: string}, maxProperties: 256, description: Variables to set. The others keep their values.}
        unset_env: {type: array, items: {type: string}, maxItems: 256, description: Variables to remove.}
        config: {description: Replaces the configuration.}
        unset_config: {type: boolean, description: Removes the configuration.}
        restart: {type: string, enum: [on_failure, always, never]}
        by: {type: string}
    WorkerRequest:
      type: object
      additionalProperties: false
      properties:
        by: {type: string}
    WorkerTagsRequest:
      type: object
      additionalProperties: false
      required: [tags]
      properties:
        tags: {$ref: '#/components/schemas/Tags'}
        by: {type: string}
    WorkerChanged:
      type: object
      properties:
        revision: {$ref: '#/components/schemas/Revision'}
        worker_id: {type: string}
        state: {type: string, enum: [loading, stopped, running, load_failed, failed, deleted], description: deleted means that another request has deleted the worker in the meantime.}
        start_requested: {type: boolean}
        etag: {type: integer, format: int64, description: The etag of the record right after the change.}
        lacks: {type: string, description: 'Why no node can load the worker, for humans. Set only on creation.'}
    WorkerLogs:
      type: object
      properties:
        revision: {$ref: '#/components/schemas/Revision'}
        lines: {type: array, items: {$ref: '#/components/schemas/LogLine'}, description: Oldest first.}
        missing: {type: array, items: {type: string}, description: A sentence for each node whose output is unavailable.}
    LogLine:
      type: object
      properties:
        at: {type: string, format: date-time}
        node_id: {type: string}
        token: {type: integer, format: int64}
        stream: {type: string, description: 'stdout, stderr, log for the logger of a run, or run for its end and error.'}
        text: {type: string, description: May include control characters.}
    Workers:
      type: object
      properties:
        revision: {$ref: '#/components/schemas/Revision'}
        age: {$ref: '#/components/schemas/Duration'}
        workers: {type: array, items: {$ref: '#/components/schemas/Worker'}}
        next: {type: string}
    Worker:
      type: object
      properties:
        revision: {$ref: '#/components/schemas/Revision'}
        age: {$ref: '#/components/schemas/Duration'}
        worker_id: {type: string}
        name: {type: string}
        runtime: {type: string}
        source: {type: string, description: 'The loaded source, or the pending one if none has been loaded yet.'}
        sha256: {type: string}
        size: {type: integer, format: int64}
        next: {$ref: '#/components/schemas/WorkerSource'}
        state: {type: string, enum: [loading, stopped, running, load_failed, failed], description: running means that the worker should run. instance_id shows where it does.}
        start_requested: {type: boolean, description: The worker starts once it is loaded.}
        switching: {type: boolean, description: 'A reload has succeeded, but its first run has not begun.'}
        keeps_running: {type: boolean, description: The worker keeps running source while next is loaded.}
        error: {$ref: '#/components/schemas/WorkerError'}
        failing: {$ref: '#/components/schemas/WorkerFailing'}
        pause: {$ref: '#/components/schemas/Mark', description: The worker is started but does not run until it is resumed in the group workers.}
        lacks: {type: string, description: 'Why no node can load or run the worker, for example because none has its runtime. For humans.'}
        attempts: {type: integer, description: Attempts of the last load.}
        instance_id: {type: string}
        node_id: {type: string}
        token: {$ref: '#/components/schemas/Token'}
        restart: {type: string, enum: [on_failure, always, never]}
        stall_timeout: {$ref: '#/components/schemas/Duration'}
        args: {type: array, items: {type: string}}
        env: {type: object, additionalProperties: {type: string}}
        config: {}
        tags: {$ref: '#/components/schemas/Tags'}
        created_at: {$ref: '#/components/schemas/Time'}
        changed_at: {$ref: '#/components/schemas/Time'}
        etag: {type: integer, format: int64, description: Increases with each change of the record.}
        declared: {type: boolean, description: 'Set if a program declares the worker. A run then has the restart, args, env and config that its replica declares, except for those in overrides.'}
        overrides: {type: array, items: {type: string}, description: 'The reloaded settings of a declared worker: restart, args, config, env.NAME, or * for all.'}
        redacted: {type: boolean, description: 'Set for the role read. args and config are omitted, the values of env are empty, source URLs have no credentials or query, and error messages other than an exit status are "(hidden)".'}
        history: {type: array, items: {$ref: '#/components/schemas/WorkerSource'}, description: 'The last 32 sources, oldest first.'}
    WorkerSource:
      type: object
      properties:
        source: {type: string}
        sha256: {type: string}
        size: {type: integer, format: int64}
        by: {type: string}
        at: {$ref: '#/components/schemas/Time'}
    WorkerError:
      type: object
      properties:
        type: {type: string, description: 'A stable identifier, such as source_not_found, digest_mismatch or exited.'}
        message: {type: string}
    WorkerFailing:
      type: object
      description: Consecutive runs of a started worker have failed, or the instance assigned to run it could not load it.
      properties:
        count: {type: integer, description: Consecutive failures.}
        error: {$ref: '#/components/schemas/WorkerError'}
        node_id: {type: string}
        at: {$ref: '#/components/schemas/Time'}
        next_try: {$ref: '#/components/schemas/Time', description: 'Time of the next run. If absent, the worker runs as soon as an instance is available.'}
    Artifact:
      type: object
      properties:
        revision: {$ref: '#/components/schemas/Revision'}
        sha256: {type: string}
        size: {type: integer, format: int64}
    History:
      type: object
      properties:
        revision: {$ref: '#/components/schemas/Revision'}
        age: {$ref: '#/components/schemas/Duration'}
        entries: {type: array, items: {$ref: '#/components/schemas/HistoryEntry'}}
        next: {type: string}
    HistoryEntry:
      type: object
      properties:
        key: {type: string}
        token: {$ref: '#/components/schemas/Token'}
        instance_id: {type: string}
        node_id: {type: string}
        name: {type: string}
        granted_at: {$ref: '#/components/schemas/Time'}
        granted_revision: {$ref: '#/components/schemas/Revision'}
        ended_at: {$ref: '#/components/schemas/Time'}
        ended_revision: {$ref: '#/components/schemas/Revision'}
        end_reason: {type: string, enum: [released, expired, revoked, moved, closed, restarted, crashed, overlap, slept]}
        by: {type: string, description: 'Who requested the move or revocation. With end_reason moved, the value pause means that the workload was paused and has no new owner.'}
        reason: {type: string, description: 'Why the lease was moved or revoked. For other ends, the run''s failure, if any.'}
        gap: {$ref: '#/components/schemas/Duration'}
        former_token: {type: integer, format: int64, description: 'Token of the key''s previous grant, if known. gap is the time between the two leases; see downtime for the work.'}
        downtime: {$ref: '#/components/schemas/Duration'}
        downtime_kind:
          type: string
          enum: [measured, upper_bound, lower_bound, idle, unknown]
          description: |
            What is known about downtime, the time from the end of the key's last run under an
            earlier grant to the start of its first run under this one. It is an upper_bound if the
            earlier holder died or could not tell when its work stopped, and a lower_bound after a
            clean handover from or to an HTTP client, which does not report its runs. An upper_bound
            before a client's grant ends at that grant. It is idle if nobody wanted the key in
            between. With idle and unknown, downtime is absent. Both are absent if no earlier grant
            is known.
    RecentEvents:
      type: object
      properties:
        revision: {$ref: '#/components/schemas/Revision'}
        age: {$ref: '#/components/schemas/Duration'}
        events: {type: array, items: {$ref: '#/components/schemas/Event'}}
        next: {type: string}
    Event:
      type: object
      properties:
        revision: {$ref: '#/components/schemas/Revision'}
        position: {type: integer}
        type: {type: string}
        at: {$ref: '#/components/schemas/Time'}
        key: {type: string}
        token: {$ref: '#/components/schemas/Token'}
        instance_id: {type: string}
        node_id: {type: string}
        name: {type: string}
        to: {type: string}
        reason: {type: string}
        by: {type: string}
        detail: {type: string}
        term: {type: integer, format: int64}
        version: {type: integer, format: int64}
        total: {type: integer, format: int64}
        worker_id: {type: string}
        runtime: {type: string}
        state: {type: string}
        start_requested: {type: boolean}
        error: {$ref: '#/components/schemas/WorkerError'}
        certain: {$ref: '#/components/schemas/Duration'}
    Resync:
      type: object
      properties:
        revision: {$ref: '#/components/schemas/Revision'}
        initial: {type: boolean, description: The missing events happened before this stream from revision 0 began.}
    ErrorReason:
      type: object
      description: The detail of some no_quorum and not_ready errors. Later releases may add reasons.
      required: [reason]
      properties:
        reason:
          type: string
          enum: [no_cluster, id_conflict, lost_to_rival, short_of_cpu]
          description: |
            no_cluster: the node has neither bootstrapped nor joined a cluster yet.
            id_conflict: peers refuse the node because another process has its node ID.
            lost_to_rival: the node has given up its cluster, because a rival cluster has won.
            short_of_cpu: the node or a voter waits so long for a CPU that responses may be late.
