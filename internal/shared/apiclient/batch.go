package apiclient

// MaxBatchItems is the most items in one POST /v1/batch.
const MaxBatchItems = 256
