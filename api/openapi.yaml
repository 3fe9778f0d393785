openapi: 3.1.0
info:
  title: miwnode
  version: "1"
  summary: Exactly one owner per key.
  description: |
    Leases by a consensus that lives in the process. Durations are Go strings
    ("10s"), times RFC 3339 in UTC, tokens, revisions and terms whole numbers
    below 2^53. Bodies over 1 MiB (a group's over 8, an artifact's over 16), unknown or repeated fields, unknown query
    parameters and trailing data are refused with invalid_argument. Every answer
    carries the revision of the state it was made from.

    Reads and event streams answer not_ready until the replica has caught up with
    a leader once since the node started, and after the node has failed. Status,
    members, health and metrics always answer.

    Event streams, waiting acquires and large bodies beyond the node's limits are
    refused with overloaded; see docs/limits.md.
  license: {name: Apache-2.0, identifier: Apache-2.0}
servers:
  - url: http://127.0.0.1:7480
security:
  - token: []
  - {}
paths:
  /healthz:
    get:
      summary: 200 while the process serves.
      operationId: healthz
      security: [{}]
      parameters: [{$ref: '#/components/parameters/timeout'}]
      responses:
        '200': {$ref: '#/components/responses/Health'}
        default: {$ref: '#/components/responses/Error'}
  /readyz:
    get:
      summary: 200 when the node knows a leader, its replica is caught up and, after joining, it has any vote it is needed for; never depends on who leads or owns.
      operationId: readyz
      security: [{}]
      parameters: [{$ref: '#/components/parameters/timeout'}]
      responses:
        '200': {$ref: '#/components/responses/Health'}
        default: {$ref: '#/components/responses/Error'}
  /metrics:
    get:
      summary: Prometheus metrics, all beginning with miw_.
      operationId: metrics
      parameters: [{$ref: '#/components/parameters/timeout'}]
      responses:
        '200':
          description: The metrics as text.
          content: {text/plain: {schema: {type: string}}}
        default: {$ref: '#/components/responses/Error'}
  /v1/status:
    get:
      summary: What the node knows of itself and its cluster.
      operationId: status
      parameters: [{$ref: '#/components/parameters/timeout'}, {$ref: '#/components/parameters/consistency'}]
      responses:
        '200':
          description: The status.
          content: {application/json: {schema: {$ref: '#/components/schemas/Status'}}}
        default: {$ref: '#/components/responses/Error'}
  /v1/members:
    get:
      summary: The nodes of the cluster, by node ID.
      operationId: members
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
        member still responds (call /v1/leave on it), if its removal would cost the
        quorum, or if the leader runs a release without member removal.
      operationId: removeMember
      parameters: [{$ref: '#/components/parameters/timeout'}]
      responses:
        '204': {description: The removal has committed.}
        default: {$ref: '#/components/responses/Error'}
  /v1/leave:
    post:
      summary: Drain the addressed node, remove it from the cluster and stop it.
      description: |
        Takes as long as the drain. Fails with wrong_state, changing nothing, if the
        node is the only member, if its removal would cost the quorum, or if a member
        runs a release without member removal. After uncertain, or if the caller hangs
        up, the node goes on leaving. Do not send this through a load balancer: a retry
        would remove another node.
      operationId: leave
      parameters: [{$ref: '#/components/parameters/timeout'}]
      responses:
        '204': {description: The removal has committed and the node is stopping.}
        default: {$ref: '#/components/responses/Error'}
  /v1/backup:
    get:
      summary: A consistent backup of the replicated state and the workers' code, for miwnode restore.
      description: |
        Needs a quorum. The backup holds session secrets, so it is authorized like a
        write. If it fails after the status was sent, the connection is aborted
        before the end of the body: discard a response that does not end cleanly.
        A node sends two backups at a time; further requests get overloaded.
      operationId: backup
      parameters: [{$ref: '#/components/parameters/timeout'}]
      responses:
        '200':
          description: The backup.
          content: {application/octet-stream: {}}
        default: {$ref: '#/components/responses/Error'}
  /v1/raft/step-down:
    post:
      summary: Hand raft's leadership to another voter.
      operationId: stepDown
      parameters: [{$ref: '#/components/parameters/timeout'}]
      requestBody: {content: {application/json: {schema: {$ref: '#/components/schemas/StepDownRequest'}}}}
      responses:
        '202': {$ref: '#/components/responses/Accepted'}
        default: {$ref: '#/components/responses/Error'}
  /v1/instances:
    get:
      summary: What work can be assigned to, in the order of joining.
      operationId: instances
      parameters: [{$ref: '#/components/parameters/timeout'}, {$ref: '#/components/parameters/consistency'}, {$ref: '#/components/parameters/limit'}, {$ref: '#/components/parameters/after'}]
      responses:
        '200':
          description: The instances.
          content: {application/json: {schema: {$ref: '#/components/schemas/Instances'}}}
        default: {$ref: '#/components/responses/Error'}
  /v1/instances/{id}/drain:
    parameters: [{$ref: '#/components/parameters/instance'}]
    post:
      summary: Finish what runs, take nothing new, hand everything over.
      operationId: drain
      parameters: [{$ref: '#/components/parameters/timeout'}, {$ref: '#/components/parameters/idempotencyKey'}]
      requestBody: {content: {application/json: {schema: {$ref: '#/components/schemas/MarkRequest'}}}}
      responses:
        '202': {$ref: '#/components/responses/Accepted'}
        default: {$ref: '#/components/responses/Error'}
  /v1/instances/{id}/undrain:
    parameters: [{$ref: '#/components/parameters/instance'}]
    post:
      summary: Take work again.
      operationId: undrain
      parameters: [{$ref: '#/components/parameters/timeout'}, {$ref: '#/components/parameters/idempotencyKey'}]
      requestBody: {content: {application/json: {schema: {$ref: '#/components/schemas/MarkRequest'}}}}
      responses:
        '202': {$ref: '#/components/responses/Accepted'}
        default: {$ref: '#/components/responses/Error'}
  /v1/instances/{id}/cordon:
    parameters: [{$ref: '#/components/parameters/instance'}]
    post:
      summary: Take nothing new.
      operationId: cordon
      parameters: [{$ref: '#/components/parameters/timeout'}, {$ref: '#/components/parameters/idempotencyKey'}]
      requestBody: {content: {application/json: {schema: {$ref: '#/components/schemas/MarkRequest'}}}}
      responses:
        '202': {$ref: '#/components/responses/Accepted'}
        default: {$ref: '#/components/responses/Error'}
  /v1/instances/{id}/uncordon:
    parameters: [{$ref: '#/components/parameters/instance'}]
    post:
      summary: Take new work again.
      operationId: uncordon
      parameters: [{$ref: '#/components/parameters/timeout'}, {$ref: '#/components/parameters/idempotencyKey'}]
      requestBody: {content: {application/json: {schema: {$ref: '#/components/schemas/MarkRequest'}}}}
      responses:
        '202': {$ref: '#/components/responses/Accepted'}
        default: {$ref: '#/components/responses/Error'}
  /v1/sessions:
    post:
      summary: Open a session; it belongs to its client and outlives the node it came through.
      operationId: openSession
      parameters: [{$ref: '#/components/parameters/timeout'}, {$ref: '#/components/parameters/idempotencyKey'}]
      requestBody: {required: true, content: {application/json: {schema: {$ref: '#/components/schemas/OpenSessionRequest'}}}}
      responses:
        '201':
          description: The session; its ID is a secret.
          content: {application/json: {schema: {$ref: '#/components/schemas/Session'}}}
        default: {$ref: '#/components/responses/Error'}
  /v1/sessions/{id}/keepalive:
    parameters: [{$ref: '#/components/parameters/session'}]
    post:
      summary: Renew a session. A lease is confirmed only if it is listed here as held.
      operationId: keepAlive
      parameters: [{$ref: '#/components/parameters/timeout'}]
      responses:
        '200':
          description: What is left and what is held.
          content: {application/json: {schema: {$ref: '#/components/schemas/KeptAlive'}}}
        default: {$ref: '#/components/responses/Error'}
  /v1/sessions/{id}:
    parameters: [{$ref: '#/components/parameters/session'}]
    delete:
      summary: Close a session and free its leases.
      operationId: closeSession
      parameters: [{$ref: '#/components/parameters/timeout'}, {$ref: '#/components/parameters/idempotencyKey'}]
      responses:
        '204': {description: Closed; the header Miw-Revision has the revision.}
        default: {$ref: '#/components/responses/Error'}
  /v1/leases:
    get:
      summary: The keys that are held or barred, in order. A free key is absent.
      operationId: leases
      parameters:
        - {$ref: '#/components/parameters/timeout'}
        - {$ref: '#/components/parameters/consistency'}
        - {$ref: '#/components/parameters/limit'}
        - {$ref: '#/components/parameters/after'}
        - {name: key, in: query, schema: {type: string}, description: Only this key.}
        - {name: prefix, in: query, schema: {type: string}, description: Only keys that begin so.}
      responses:
        '200':
          description: The leases.
          content: {application/json: {schema: {$ref: '#/components/schemas/Leases'}}}
        default: {$ref: '#/components/responses/Error'}
  /v1/leases/acquire:
    post:
      summary: Get a lease, at once or after a wait in the key's queue.
      description: |
        The same holder of a session gets the same token again. A caller that
        hangs up leaves the queue; a grant that only it asked for is given back.
      operationId: acquire
      parameters: [{$ref: '#/components/parameters/timeout'}, {$ref: '#/components/parameters/idempotencyKey'}]
      requestBody: {required: true, content: {application/json: {schema: {$ref: '#/components/schemas/AcquireRequest'}}}}
      responses:
        '200':
          description: The grant.
          content: {application/json: {schema: {$ref: '#/components/schemas/Acquired'}}}
        default: {$ref: '#/components/responses/Error'}
  /v1/leases/release:
    post:
      summary: Give a lease back by its token; a stale token changes nothing.
      description: |
        A release that was answered with uncertain may be applied later still.
        Until then the same holder, asking for the key, is given the same grant
        again, and would lose it to that release. So repeat it until it is
        answered with 200 or stale_token, or ask under another holder.
      operationId: release
      parameters: [{$ref: '#/components/parameters/timeout'}, {$ref: '#/components/parameters/idempotencyKey'}]
      requestBody: {required: true, content: {application/json: {schema: {$ref: '#/components/schemas/ReleaseRequest'}}}}
      responses:
        '200': {$ref: '#/components/responses/Accepted'}
        default: {$ref: '#/components/responses/Error'}
  /v1/leases/transfer:
    post:
      summary: Ask the holder to hand the lease to a waiter of another instance.
      operationId: transfer
      parameters: [{$ref: '#/components/parameters/timeout'}, {$ref: '#/components/parameters/idempotencyKey'}]
      requestBody: {required: true, content: {application/json: {schema: {$ref: '#/components/schemas/TransferRequest'}}}}
      responses:
        '202': {$ref: '#/components/responses/Accepted'}
        default: {$ref: '#/components/responses/Error'}
  /v1/leases/revoke:
    post:
      summary: Take a lease from its holder, which stops at the latest when its TTL is over.
      operationId: revoke
      parameters: [{$ref: '#/components/parameters/timeout'}, {$ref: '#/components/parameters/idempotencyKey'}]
      requestBody: {required: true, content: {application/json: {schema: {$ref: '#/components/schemas/RevokeRequest'}}}}
      responses:
        '202': {$ref: '#/components/responses/Accepted'}
        default: {$ref: '#/components/responses/Error'}
  /v1/groups:
    get:
      summary: Groups by name, each whole; a page ends with the group that brings it above 10000 workloads.
      operationId: groups
      parameters:
        - {$ref: '#/components/parameters/timeout'}
        - {$ref: '#/components/parameters/consistency'}
        - {$ref: '#/components/parameters/limit'}
        - {$ref: '#/components/parameters/after'}
        - {name: workload, in: query, schema: {type: string}, description: 'Only groups that want this workload, and of theirs only that one.'}
      responses:
        '200':
          description: The groups.
          content: {application/json: {schema: {$ref: '#/components/schemas/Groups'}}}
        default: {$ref: '#/components/responses/Error'}
  /v1/groups/{name}:
    get:
      summary: A group, its settings, its members, and its workloads in pages by key.
      operationId: group
      parameters:
        - {$ref: '#/components/parameters/group'}
        - {$ref: '#/components/parameters/timeout'}
        - {$ref: '#/components/parameters/consistency'}
        - {$ref: '#/components/parameters/limit'}
        - {$ref: '#/components/parameters/after'}
      responses:
        '200':
          description: The group.
          content: {application/json: {schema: {$ref: '#/components/schemas/Group'}}}
        default: {$ref: '#/components/responses/Error'}
    put:
      summary: Set what a group wants and how it is shared out; the body has up to 8 MiB, and a refusal names every fault.
      operationId: putGroup
      parameters: [{$ref: '#/components/parameters/group'}, {$ref: '#/components/parameters/timeout'}, {$ref: '#/components/parameters/idempotencyKey'}]
      requestBody: {required: true, content: {application/json: {schema: {$ref: '#/components/schemas/PutGroupRequest'}}}}
      responses:
        '200':
          description: Committed.
          content: {application/json: {schema: {$ref: '#/components/schemas/GroupPut'}}}
        default: {$ref: '#/components/responses/Error'}
    delete:
      summary: Forget a group, its pins and its pauses; refused with wrong_state while it has members, or a workload of it is still held.
      operationId: deleteGroup
      parameters: [{$ref: '#/components/parameters/group'}, {$ref: '#/components/parameters/timeout'}, {$ref: '#/components/parameters/idempotencyKey'}]
      requestBody: {required: false, content: {application/json: {schema: {$ref: '#/components/schemas/DeleteGroupRequest'}}}}
      responses:
        '200': {$ref: '#/components/responses/Accepted'}
        default: {$ref: '#/components/responses/Error'}
  /v1/groups/{name}/join:
    post:
      summary: Have the instance of a session take workloads; its grants come with its keep-alives and events.
      operationId: joinGroup
      parameters: [{$ref: '#/components/parameters/group'}, {$ref: '#/components/parameters/timeout'}, {$ref: '#/components/parameters/idempotencyKey'}]
      requestBody: {required: true, content: {application/json: {schema: {$ref: '#/components/schemas/JoinRequest'}}}}
      responses:
        '200':
          description: It is a member.
          content: {application/json: {schema: {$ref: '#/components/schemas/Joined'}}}
        default: {$ref: '#/components/responses/Error'}
  /v1/groups/{name}/leave:
    post:
      summary: Take no more workloads; what the instance has it is told to stop.
      operationId: leaveGroup
      parameters: [{$ref: '#/components/parameters/group'}, {$ref: '#/components/parameters/timeout'}, {$ref: '#/components/parameters/idempotencyKey'}]
      requestBody: {required: true, content: {application/json: {schema: {$ref: '#/components/schemas/LeaveRequest'}}}}
      responses:
        '200': {$ref: '#/components/responses/Accepted'}
        default: {$ref: '#/components/responses/Error'}
  /v1/groups/{name}/move:
    post:
      summary: Have an instance take a workload from whoever has it.
      operationId: moveWorkload
      parameters: [{$ref: '#/components/parameters/group'}, {$ref: '#/components/parameters/timeout'}, {$ref: '#/components/parameters/idempotencyKey'}]
      requestBody: {required: true, content: {application/json: {schema: {$ref: '#/components/schemas/SteerRequest'}}}}
      responses:
        '202': {$ref: '#/components/responses/Accepted'}
        default: {$ref: '#/components/responses/Error'}
  /v1/groups/{name}/pin:
    post:
      summary: Tie a workload to an instance; others have it only while that one is gone or takes nothing.
      operationId: pinWorkload
      parameters: [{$ref: '#/components/parameters/group'}, {$ref: '#/components/parameters/timeout'}, {$ref: '#/components/parameters/idempotencyKey'}]
      requestBody: {required: true, content: {application/json: {schema: {$ref: '#/components/schemas/SteerRequest'}}}}
      responses:
        '202': {$ref: '#/components/responses/Accepted'}
        default: {$ref: '#/components/responses/Error'}
  /v1/groups/{name}/unpin:
    post:
      summary: Untie a workload.
      operationId: unpinWorkload
      parameters: [{$ref: '#/components/parameters/group'}, {$ref: '#/components/parameters/timeout'}, {$ref: '#/components/parameters/idempotencyKey'}]
      requestBody: {required: true, content: {application/json: {schema: {$ref: '#/components/schemas/SteerRequest'}}}}
      responses:
        '202': {$ref: '#/components/responses/Accepted'}
        default: {$ref: '#/components/responses/Error'}
  /v1/groups/{name}/pause:
    post:
      summary: Stop a workload and have nobody run it.
      operationId: pauseWorkload
      parameters: [{$ref: '#/components/parameters/group'}, {$ref: '#/components/parameters/timeout'}, {$ref: '#/components/parameters/idempotencyKey'}]
      requestBody: {required: true, content: {application/json: {schema: {$ref: '#/components/schemas/SteerRequest'}}}}
      responses:
        '202': {$ref: '#/components/responses/Accepted'}
        default: {$ref: '#/components/responses/Error'}
  /v1/groups/{name}/resume:
    post:
      summary: Let a paused workload run again, and forget that it failed.
      operationId: resumeWorkload
      parameters: [{$ref: '#/components/parameters/group'}, {$ref: '#/components/parameters/timeout'}, {$ref: '#/components/parameters/idempotencyKey'}]
      requestBody: {required: true, content: {application/json: {schema: {$ref: '#/components/schemas/SteerRequest'}}}}
      responses:
        '202': {$ref: '#/components/responses/Accepted'}
        default: {$ref: '#/components/responses/Error'}
  /v1/groups/{name}/why:
    get:
      summary: Why a workload is where it is, or nowhere.
      operationId: why
      parameters:
        - {$ref: '#/components/parameters/group'}
        - {$ref: '#/components/parameters/timeout'}
        - {$ref: '#/components/parameters/consistency'}
        - {name: workload, in: query, required: true, schema: {type: string}, description: Its key.}
      responses:
        '200':
          description: The explanation.
          content: {application/json: {schema: {$ref: '#/components/schemas/Why'}}}
        default: {$ref: '#/components/responses/Error'}
  /v1/groups/{name}/plan:
    post:
      summary: What would move if instances were gone or joined; nothing is changed.
      operationId: plan
      parameters: [{$ref: '#/components/parameters/group'}, {$ref: '#/components/parameters/timeout'}, {$ref: '#/components/parameters/consistency'}]
      requestBody: {required: false, content: {application/json: {schema: {$ref: '#/components/schemas/PlanRequest'}}}}
      responses:
        '200':
          description: The moves, in their order.
          content: {application/json: {schema: {$ref: '#/components/schemas/Plan'}}}
        default: {$ref: '#/components/responses/Error'}
  /v1/workers:
    get:
      summary: Workers by ID; a page ends early with the worker that brings it above 4 MiB.
      operationId: workers
      parameters:
        - {$ref: '#/components/parameters/timeout'}
        - {$ref: '#/components/parameters/consistency'}
        - {$ref: '#/components/parameters/limit'}
        - {$ref: '#/components/parameters/after'}
        - {name: state, in: query, schema: {type: string, enum: [loading, stopped, running, load_failed, failed]}, description: Only those in this state.}
        - {name: runtime, in: query, schema: {type: string}, description: Only those of this runtime.}
        - {name: name, in: query, schema: {type: string}, description: Only those of this name.}
        - {name: tag, in: query, schema: {type: array, items: {type: string}}, explode: true, description: 'Only those with this tag, as key=value; with all of them where it is repeated.'}
      responses:
        '200':
          description: The workers.
          content: {application/json: {schema: {$ref: '#/components/schemas/Workers'}}}
        default: {$ref: '#/components/responses/Error'}
    post:
      summary: Record a worker, which is then loaded, and answer at once.
      description: |
        A source that is a path is copied into the store of the node that is
        asked and to a majority of the voters that keep code (else no_quorum)
        before the answer; the other nodes fetch it afterwards. A URL is fetched
        by the node that loads it, and copied only then. What can be seen at once is
        refused, a file that can't be read or is too large too; what loading
        finds becomes load_failed, also that there is no such file.
      operationId: createWorker
      parameters: [{$ref: '#/components/parameters/timeout'}, {$ref: '#/components/parameters/idempotencyKey'}]
      requestBody: {required: true, content: {application/json: {schema: {$ref: '#/components/schemas/CreateWorkerRequest'}}}}
      responses:
        '201':
          description: Recorded.
          content: {application/json: {schema: {$ref: '#/components/schemas/WorkerChanged'}}}
        default: {$ref: '#/components/responses/Error'}
  /v1/workers/{id}:
    parameters: [{$ref: '#/components/parameters/worker'}]
    get:
      summary: A worker with its sources; the header ETag has its etag.
      operationId: worker
      parameters: [{$ref: '#/components/parameters/timeout'}, {$ref: '#/components/parameters/consistency'}]
      responses:
        '200':
          description: The worker.
          content: {application/json: {schema: {$ref: '#/components/schemas/Worker'}}}
        default: {$ref: '#/components/responses/Error'}
    delete:
      summary: Remove a worker, whatever it does; one that runs is told to stop. Its ID is never used again.
      operationId: deleteWorker
      parameters: [{$ref: '#/components/parameters/timeout'}, {$ref: '#/components/parameters/idempotencyKey'}, {$ref: '#/components/parameters/ifMatch'}]
      requestBody: {required: false, content: {application/json: {schema: {$ref: '#/components/schemas/WorkerRequest'}}}}
      responses:
        '200': {$ref: '#/components/responses/Accepted'}
        default: {$ref: '#/components/responses/Error'}
  /v1/workers/{id}/start:
    parameters: [{$ref: '#/components/parameters/worker'}]
    post:
      summary: Have a worker run, at once or as soon as it is loaded; one whose load failed is refused with wrong_state.
      operationId: startWorker
      parameters: [{$ref: '#/components/parameters/timeout'}, {$ref: '#/components/parameters/idempotencyKey'}, {$ref: '#/components/parameters/ifMatch'}]
      requestBody: {required: false, content: {application/json: {schema: {$ref: '#/components/schemas/WorkerRequest'}}}}
      responses:
        '200':
          description: It is in the state that the answer says.
          content: {application/json: {schema: {$ref: '#/components/schemas/WorkerChanged'}}}
        '202':
          description: It is loading, and then does what was asked.
          content: {application/json: {schema: {$ref: '#/components/schemas/WorkerChanged'}}}
        default: {$ref: '#/components/responses/Error'}
  /v1/workers/{id}/stop:
    parameters: [{$ref: '#/components/parameters/worker'}]
    post:
      summary: Have a worker stop, and take back that it is to start.
      operationId: stopWorker
      parameters: [{$ref: '#/components/parameters/timeout'}, {$ref: '#/components/parameters/idempotencyKey'}, {$ref: '#/components/parameters/ifMatch'}]
      requestBody: {required: false, content: {application/json: {schema: {$ref: '#/components/schemas/WorkerRequest'}}}}
      responses:
        '200':
          description: It is in the state that the answer says.
          content: {application/json: {schema: {$ref: '#/components/schemas/WorkerChanged'}}}
        '202':
          description: It is loading, and then does what was asked.
          content: {application/json: {schema: {$ref: '#/components/schemas/WorkerChanged'}}}
        default: {$ref: '#/components/responses/Error'}
  /v1/workers/{id}/reload:
    parameters: [{$ref: '#/components/parameters/worker'}]
    post:
      summary: Load the code of a worker anew. One that runs goes on with the old code until the new is ready, and if that fails.
      operationId: reloadWorker
      parameters: [{$ref: '#/components/parameters/timeout'}, {$ref: '#/components/parameters/idempotencyKey'}, {$ref: '#/components/parameters/ifMatch'}]
      requestBody: {required: false, content: {application/json: {schema: {$ref: '#/components/schemas/ReloadWorkerRequest'}}}}
      responses:
        '202':
          description: It is loading, and then does what was asked.
          content: {application/json: {schema: {$ref: '#/components/schemas/WorkerChanged'}}}
        '200':
          description: It is in the state that the answer says.
          content: {application/json: {schema: {$ref: '#/components/schemas/WorkerChanged'}}}
        default: {$ref: '#/components/responses/Error'}
  /v1/workers/{id}/tags:
    parameters: [{$ref: '#/components/parameters/worker'}]
    put:
      summary: Replace all tags of a worker.
      operationId: tagWorker
      parameters: [{$ref: '#/components/parameters/timeout'}, {$ref: '#/components/parameters/idempotencyKey'}, {$ref: '#/components/parameters/ifMatch'}]
      requestBody: {required: true, content: {application/json: {schema: {$ref: '#/components/schemas/WorkerTagsRequest'}}}}
      responses:
        '200':
          description: It is in the state that the answer says.
          content: {application/json: {schema: {$ref: '#/components/schemas/WorkerChanged'}}}
        '202':
          description: It is loading, and then does what was asked.
          content: {application/json: {schema: {$ref: '#/components/schemas/WorkerChanged'}}}
        default: {$ref: '#/components/responses/Error'}
  /v1/artifacts:
    put:
      summary: Store code of up to 16 MiB on the node that is asked and a majority of the voters; a worker's source is then sha256 and the digest. It is kept while a worker names it, and for an hour at least.
      description: A node stores at most 4096 uploads or 1 GiB that no worker refers to, and refuses a new one beyond that with 429 overloaded. The default timeout for the copy to the voters is 5 s plus 2 s per MiB.
      operationId: putArtifact
      parameters: [{$ref: '#/components/parameters/timeout'}]
      requestBody: {required: true, content: {application/octet-stream: {schema: {type: string, format: binary}}}}
      responses:
        '200':
          description: Stored.
          content: {application/json: {schema: {$ref: '#/components/schemas/Artifact'}}}
        default: {$ref: '#/components/responses/Error'}
  /v1/jobs/record:
    post:
      summary: Record one execution. With a token it counts only while the lease is held under it.
      operationId: recordJob
      parameters: [{$ref: '#/components/parameters/timeout'}, {$ref: '#/components/parameters/idempotencyKey'}]
      requestBody: {required: true, content: {application/json: {schema: {$ref: '#/components/schemas/RecordJobRequest'}}}}
      responses:
        '200':
          description: The new total.
          content: {application/json: {schema: {$ref: '#/components/schemas/JobRecorded'}}}
        default: {$ref: '#/components/responses/Error'}
  /v1/jobs:
    get:
      summary: Executions by key; one asked for by its key is always there, with a total of 0 if it never ran.
      operationId: jobs
      parameters:
        - {$ref: '#/components/parameters/timeout'}
        - {$ref: '#/components/parameters/consistency'}
        - {$ref: '#/components/parameters/limit'}
        - {$ref: '#/components/parameters/after'}
        - {name: key, in: query, schema: {type: string}, description: Only this key.}
        - {name: prefix, in: query, schema: {type: string}, description: Only keys that begin so.}
      responses:
        '200':
          description: The records.
          content: {application/json: {schema: {$ref: '#/components/schemas/Jobs'}}}
        default: {$ref: '#/components/responses/Error'}
  /v1/history:
    get:
      summary: Who held what when; the newest entries, oldest of them first. Pages go back in time.
      operationId: history
      parameters:
        - {$ref: '#/components/parameters/timeout'}
        - {$ref: '#/components/parameters/consistency'}
        - {$ref: '#/components/parameters/limit'}
        - {$ref: '#/components/parameters/after'}
        - {name: key, in: query, schema: {type: string}, description: Only this key.}
        - {name: since, in: query, schema: {type: integer}, description: Only what began or ended after this revision.}
      responses:
        '200':
          description: The grants.
          content: {application/json: {schema: {$ref: '#/components/schemas/History'}}}
        default: {$ref: '#/components/responses/Error'}
  /v1/events:
    get:
      summary: What happens, as server-sent events without a hole.
      description: |
        Each event has `id: REVISION.POSITION`, `event: TYPE` and as data an Event.
        A reader that is too far behind gets one event of the type resync, whose
        data is a Resync, and then what follows.
      operationId: events
      parameters:
        - {$ref: '#/components/parameters/timeout'}
        - {name: since, in: query, schema: {type: integer}, description: 'Events after this revision; default: from now on.'}
        - {name: type, in: query, schema: {type: string}, description: 'A type, or a prefix as in lease.*; several with commas.'}
        - {name: key, in: query, schema: {type: string}, description: Only events of this key.}
        - {name: Last-Event-ID, in: header, schema: {type: string}, description: 'REVISION.POSITION of the last event that was seen.'}
      responses:
        '200':
          description: The stream.
          content: {text/event-stream: {schema: {$ref: '#/components/schemas/Event'}}}
        default: {$ref: '#/components/responses/Error'}
components:
  securitySchemes:
    token: {type: http, scheme: bearer, description: Over TCP where the node has a token file; the unix socket needs none.}
  parameters:
    timeout: {name: timeout, in: query, schema: {$ref: '#/components/schemas/Duration'}, description: 'Deadline of the call; default 5s, for a waiting acquire its wait and 5s, for leave 2m; a stream of events or a backup has none unless it is given, and ends with it.'}
    consistency: {name: consistency, in: query, schema: {type: string, default: local}, description: 'local, bounded:200ms (or another duration) or linearizable.'}
    limit: {name: limit, in: query, schema: {type: integer, minimum: 1, default: 1000}, description: At most so many entries; more than 10000 is cut to that.}
    after: {name: after, in: query, schema: {type: string}, description: The next of the answer before.}
    group: {name: name, in: path, required: true, schema: {type: string, maxLength: 128}, description: The group.}
    instance: {name: id, in: path, required: true, schema: {type: string}, description: Instance ID.}
    worker: {name: id, in: path, required: true, schema: {type: string}, description: Worker ID.}
    ifMatch: {name: If-Match, in: header, schema: {type: string}, description: 'The etag that the record must have, a whole number, in quotes or without; else etag_mismatch.'}
    session: {name: id, in: path, required: true, schema: {type: string}, description: Session ID.}
    idempotencyKey: {name: Idempotency-Key, in: header, schema: {type: string, maxLength: 256}, description: Request ID of the command; for 10 minutes a repeat gets the first answer.}
  responses:
    Health:
      description: It is so.
      content: {application/json: {schema: {$ref: '#/components/schemas/Health'}}}
    Accepted:
      description: Committed; what follows from it is under way.
      content: {application/json: {schema: {$ref: '#/components/schemas/Accepted'}}}
    Error:
      description: A refusal; nothing was changed, save for uncertain, where it may have been.
      content: {application/json: {schema: {$ref: '#/components/schemas/Error'}}}
  schemas:
    Duration: {type: string, description: A Go duration such as 1m30s.}
    Time: {type: string, format: date-time}
    Token: {type: integer, format: int64, description: Strictly grows over all grants.}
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
    Status:
      type: object
      properties:
        revision: {$ref: '#/components/schemas/Revision'}
        age: {$ref: '#/components/schemas/Duration'}
        node_id: {type: string}
        instance_id: {type: string}
        boot: {type: integer}
        cluster_id: {type: string}
        generation: {type: integer}
        version: {type: integer}
        role: {type: string, enum: [leader, follower, candidate, learner, none]}
        leader_id: {type: string}
        term: {type: integer}
        commit_index: {type: integer}
        applied_index: {type: integer}
        ready: {type: boolean}
        ready_reason: {type: string}
        draining: {type: boolean}
        quorum: {$ref: '#/components/schemas/Quorum'}
        warnings: {type: array, items: {type: string}, description: 'What needs attention although the node works, such as an open port or a slow disk. For people: the text may change.'}
        grant_bar: {$ref: '#/components/schemas/Duration', description: 'Present while the cluster grants no lease after a recovery. It is the total time that a leader must serve before grants resume, not the time remaining.'}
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
        gossip: {type: string, enum: [alive, suspect, dead, left, unknown], description: 'unknown: the asked node has had no gossip about the member since it started.'}
        version: {type: integer}
        last_contact: {$ref: '#/components/schemas/Duration'}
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
        leases: {type: array, items: {$ref: '#/components/schemas/KeptLease'}}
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
        group: {type: string, description: That granted it.}
        stuck: {$ref: '#/components/schemas/Stuck'}
        successor: {type: string}
        by: {type: string}
        reason: {type: string}
        waiters: {type: integer}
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
        holder: {type: string, description: 'Who in the session asks; default: the session itself.'}
        wait: {$ref: '#/components/schemas/Duration'}
        lock_delay: {$ref: '#/components/schemas/Duration'}
    Acquired:
      type: object
      properties:
        revision: {$ref: '#/components/schemas/Revision'}
        key: {type: string}
        token: {$ref: '#/components/schemas/Token'}
    ReleaseRequest:
      type: object
      additionalProperties: false
      required: [key, token, session_id]
      properties:
        key: {type: string}
        token: {$ref: '#/components/schemas/Token'}
        session_id: {type: string}
        failure: {type: string, description: 'The run failed, and why.'}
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
        max_moves: {type: integer, description: 0 is a tenth of the group.}
        by: {type: string}
        updated_at: {$ref: '#/components/schemas/Time'}
        inputs: {type: integer}
        planned_inputs: {type: integer}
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
    GroupWorkload:
      type: object
      properties:
        key: {type: string}
        display_name: {type: string}
        weight: {type: number}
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
        rebalance: {type: string, enum: [immediate, graceful], default: immediate}
        max_moves: {type: integer, minimum: 0, maximum: 10000, description: At a time; 0 is a tenth of the group.}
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
        workloads: {type: array, items: {type: string}, description: Absent means all.}
        capacity: {type: number, minimum: 0, description: Sum of weights; 0 is no bound.}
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
    SteerRequest:
      type: object
      additionalProperties: false
      required: [workload]
      properties:
        workload: {type: string}
        to: {type: string, description: 'Instance ID; for move and pin.'}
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
        inputs: {type: integer}
        moves: {type: array, items: {$ref: '#/components/schemas/PlannedMove'}}
    PlannedMove:
      type: object
      properties:
        workload: {type: string}
        from: {type: string}
        to: {type: string}
        because: {type: string}
        later: {type: boolean}
    RecordJobRequest:
      type: object
      additionalProperties: false
      required: [key]
      properties:
        key: {type: string}
        lease_key: {type: string}
        token: {$ref: '#/components/schemas/Token'}
        outcome: {type: string, default: done, description: 'started opens a run, which another outcome or the end of the lease (lost) closes.'}
        detail: {type: string}
    JobRecorded:
      type: object
      properties:
        revision: {$ref: '#/components/schemas/Revision'}
        total: {type: integer}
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
        total: {type: integer}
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
    CreateWorkerRequest:
      type: object
      additionalProperties: false
      required: [name, runtime, source]
      properties:
        name: {type: string, minLength: 1, maxLength: 256, description: Shown; several may have the same.}
        runtime: {type: string, description: 'exec, wasm or func; programs may bring others.'}
        source: {type: string, maxLength: 2048, description: 'A path on the node that is asked, an https URL, sha256:… of an artifact, or for func the name of a function.'}
        sha256: {type: string, description: 'The digest that the code must have, in hex; a URL needs it.'}
        args: {type: array, items: {type: string}, maxItems: 256}
        env: {type: object, additionalProperties: {type: string}, maxProperties: 256}
        config: {description: 'Any JSON of up to 64 KiB, given to each run; never changed.'}
        tags: {$ref: '#/components/schemas/Tags'}
        restart: {type: string, enum: [on_failure, always, never], default: on_failure}
        start: {type: boolean, description: Start it once it is loaded.}
        by: {type: string}
    ReloadWorkerRequest:
      type: object
      additionalProperties: false
      properties:
        source: {type: string, maxLength: 2048, description: 'Absent: the same again.'}
        sha256: {type: string}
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
        state: {type: string, enum: [loading, stopped, running, load_failed, failed, deleted], description: 'deleted: by another call, meanwhile.'}
        start_requested: {type: boolean}
        etag: {type: integer, description: Of the record as the change left it.}
        lacks: {type: string, description: 'Of a worker that was created: why no node can load it, for people.'}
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
        source: {type: string, description: 'What is loaded, or is to be if nothing was yet.'}
        sha256: {type: string}
        size: {type: integer}
        next: {$ref: '#/components/schemas/WorkerSource'}
        state: {type: string, enum: [loading, stopped, running, load_failed, failed], description: 'running: it is to run; instance_id says where it does.'}
        start_requested: {type: boolean, description: It starts once it is loaded.}
        keeps_running: {type: boolean, description: It goes on with its source while next is loaded.}
        error: {$ref: '#/components/schemas/WorkerError'}
        failing: {$ref: '#/components/schemas/WorkerFailing'}
        pause: {$ref: '#/components/schemas/Mark', description: It is started and kept from running until it is resumed in the group workers.}
        lacks: {type: string, description: 'Why no node can load or run it though one should, as when nobody has its runtime; for people.'}
        attempts: {type: integer, description: Tries of the last load.}
        instance_id: {type: string}
        node_id: {type: string}
        token: {$ref: '#/components/schemas/Token'}
        restart: {type: string, enum: [on_failure, always, never]}
        args: {type: array, items: {type: string}}
        env: {type: object, additionalProperties: {type: string}}
        config: {}
        tags: {$ref: '#/components/schemas/Tags'}
        created_at: {$ref: '#/components/schemas/Time'}
        changed_at: {$ref: '#/components/schemas/Time'}
        etag: {type: integer, description: Counts the changes of the record.}
        history: {type: array, items: {$ref: '#/components/schemas/WorkerSource'}, description: 'Its sources, the oldest first; the last 32.'}
    WorkerSource:
      type: object
      properties:
        source: {type: string}
        sha256: {type: string}
        size: {type: integer}
        by: {type: string}
        at: {$ref: '#/components/schemas/Time'}
    WorkerError:
      type: object
      properties:
        type: {type: string, description: 'A stable word, such as source_not_found, digest_mismatch or exited.'}
        message: {type: string}
    WorkerFailing:
      type: object
      description: Runs of a worker that is to run fail, one after the other, or who was to run it could not load it.
      properties:
        count: {type: integer, description: In a row.}
        error: {$ref: '#/components/schemas/WorkerError'}
        node_id: {type: string}
        at: {$ref: '#/components/schemas/Time'}
        next_try: {$ref: '#/components/schemas/Time', description: 'When it is run again; absent: when an instance is found for it.'}
    Artifact:
      type: object
      properties:
        revision: {$ref: '#/components/schemas/Revision'}
        sha256: {type: string}
        size: {type: integer}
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
        by: {type: string, description: "Who wanted it moved or revoked; of moved, pause means that the workload was paused, and moved nowhere."}
        reason: {type: string}
        gap: {$ref: '#/components/schemas/Duration'}
        former_token: {type: integer, description: "The key's grant before; absent where none is known. The gap is the time between the two leases: work may have stopped before the first ended."}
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
        term: {type: integer}
        version: {type: integer}
        total: {type: integer}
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
    ErrorReason:
      type: object
      description: The detail of some no_quorum and not_ready errors. Later releases may add reasons.
      required: [reason]
      properties:
        reason:
          type: string
          enum: [no_cluster, id_conflict]
          description: |
            no_cluster: the node has neither bootstrapped nor joined a cluster yet.
            id_conflict: peers refuse the node because another process has its node ID.
