package worker

const DefaultMaxLoads = defaultMaxLoads
