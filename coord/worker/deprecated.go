package worker

// Depot is the former name of [ArtifactFetcher].
//
// Deprecated: Use [ArtifactFetcher].
type Depot = ArtifactFetcher

// Failing is the former name of [FailureStatus].
//
// Deprecated: Use [FailureStatus].
type Failing = FailureStatus

// Named is the former name of [SweeperNode].
//
// Deprecated: Use [SweeperNode].
type Named = SweeperNode

// Watched is the former name of [MirrorNode].
//
// Deprecated: Use [MirrorNode].
type Watched = MirrorNode
