package meter

import "strconv"

// Times in this file are in seconds.
const (
	// The start of a grant is ignored, because a run then catches up on its backlog and fills its caches.
	// A workload whose load is already known can afford to ignore more.
	firstWarmUp = 30
	laterWarmUp = 5 * 60
	// SettleTime is how long it takes to measure the effect of a move, on the workload and on its neighbors.
	SettleTime = laterWarmUp + 2*60
	// Lifetime is how long a load is kept without a report.
	Lifetime = 60 * 60
	// minHistory is how long a workload is measured before its load is known.
	minHistory = 60
	// The time constants of the average. That of a bursty workload spans several of its periods.
	settlingMemory = minHistory
	steadyMemory   = 10 * 60
	burstyMemory   = 90 * 60
	// A rate that differs from the average by stepFactor for stepTime replaces the average. Anything
	// shorter is a burst or a gap, which a move would come too late for.
	stepFactor = 2
	stepTime   = 90
	// A workload that reports less often than every batchTime counts as bursty.
	batchTime = 3 * 60
	// minReports is the least number of reports that make a step or fill a memory, however rare they are.
	minReports = 3
)

// Meter averages the load of one workload under one grant. The zero value knows nothing. Its fields
// have a fixed size, so that encoding/binary can store it.
type Meter struct {
	Age     float64 // time since the grant
	WarmUp  float64 // the age until which reports are ignored, if that is over firstWarmUp
	Silence float64 // time since the last report, or since the grant
	History float64 // time that the average stands for
	Average float64
	Idle    float64 // the fraction of that time in which the rate was far below the average or was not reported
	// Neighbors identifies the grants that the member held at the last sample. When they change, so may the
	// rate, and the average follows it quickly until the age Settled.
	Neighbors uint64
	Settled   float64
	Step      step
}

// step is the run of reports, up to the latest, that are all far above or all far below the average.
// They enter the average when the run ends.
type step struct{ Time, Sum, Reports float64 }

// Resume continues from the load that an earlier owner has measured. burstyFor is the result of
// its [Meter.BurstyFor].
func (m *Meter) Resume(rate float64, burstyFor uint32) {
	m.WarmUp, m.History, m.Average = laterWarmUp, steadyMemory, rate
	if burstyFor > 0 {
		m.History, m.Idle = float64(burstyFor), 0.9
	}
}

// Known reports whether Average is the workload's load.
func (m *Meter) Known() bool { return m.History >= minHistory }

// Expired reports whether the workload has been silent for so long that any earlier load is void.
func (m *Meter) Expired() bool { return m.Silence >= Lifetime }

// bursty reports whether the workload is idle most of the time.
func (m *Meter) bursty() bool { return m.Idle > 0.5 }

// BurstyFor returns the seconds that the average of a bursty workload stands for, and 0 for a steady one.
func (m *Meter) BurstyFor() uint32 {
	if !m.bursty() {
		return 0
	}
	return uint32(min(m.History, burstyMemory))
}

// SetNeighbors records which grants the member holds. Any number that changes with them will do.
func (m *Meter) SetNeighbors(id uint64) {
	if id != m.Neighbors {
		m.Neighbors, m.Settled = id, m.Age+SettleTime
	}
}

// Skip records a time without a report. The work of that time is part of the next report.
func (m *Meter) Skip(seconds float64) {
	m.Age += seconds
	m.Silence += seconds
	if m.Expired() {
		*m = Meter{Age: m.Age, Silence: m.Silence}
	}
}

// Add records the amount that was reported in the time since the previous sample, or since the grant.
func (m *Meter) Add(amount, seconds float64) {
	m.Age += seconds
	seconds += m.Silence
	m.Silence = 0
	if m.Age < max(m.WarmUp, firstWarmUp)+Interval.Seconds()/2 { // samples are not exactly an Interval apart
		return
	}
	rate := amount / seconds
	if run := m.Step; run.Time > 0 && m.direction(rate) != m.direction(run.Sum/run.Time) {
		m.Step = step{}
		m.average(run.Sum/run.Time, run.Time)
	}
	if m.direction(rate) == 0 {
		m.average(rate, seconds)
		return
	}
	m.Step = step{Time: m.Step.Time + seconds, Sum: m.Step.Sum + amount, Reports: m.Step.Reports + 1}
	if run := m.Step; run.Time > stepTime-Interval.Seconds()/2 && run.Reports >= minReports {
		m.History, m.Average = run.Time, run.Sum/run.Time
		m.Idle, m.Step = 0, step{}
		if run.Time/run.Reports > batchTime {
			m.Idle = 1
		}
	}
}

// direction returns 1 if the rate is far above the average, -1 if it is far below, and otherwise 0.
// A low rate is normal for a bursty workload.
func (m *Meter) direction(rate float64) int {
	switch {
	case !m.Known():
	case rate > stepFactor*m.Average:
		return 1
	case rate < m.Average/stepFactor && !m.bursty():
		return -1
	}
	return 0
}

// memory returns the time constant of the average.
func (m *Meter) memory() float64 {
	switch {
	case m.bursty():
		return burstyMemory
	case m.Age < m.Settled:
		return settlingMemory
	}
	return steadyMemory
}

// average adds a period to the average, which is a plain mean until it stands for the whole memory.
func (m *Meter) average(rate, seconds float64) {
	m.History = min(m.History+seconds, max(m.memory(), minReports*seconds))
	share := seconds / m.History
	m.Average += share * (rate - m.Average)
	if m.Idle *= 1 - share; rate <= m.Average/stepFactor || seconds > batchTime {
		m.Idle += share
	}
}

// Format formats a load with three significant digits, but without rounding an integer part.
func Format(load float64) string {
	if load >= 100 && load < 1e12 {
		return strconv.FormatFloat(load, 'f', 0, 64)
	}
	return strconv.FormatFloat(load, 'g', 3, 64)
}
