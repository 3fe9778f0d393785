package coord

// Judgement is the former name of [Eligibility].
//
// Deprecated: Use [Eligibility].
type Judgement = Eligibility
