package transport

// RefusedTwin is the former name of [RefusedSameBoot].
//
// Deprecated: Use [RefusedSameBoot].
const RefusedTwin = RefusedSameBoot

// RefusedBadGreeting is the former name of [RefusedBadHandshake].
//
// Deprecated: Use [RefusedBadHandshake].
const RefusedBadGreeting = RefusedBadHandshake
