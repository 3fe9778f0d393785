package meter

import "strconv"

// Times in this file are in seconds.
const (
	// warmUp is ignored at the start of a grant, when a run catches up on its backlog.
	warmUp = 30
	// minHistory is how long a workload is measured before its load is known.
	minHistory = 60
	// The time constants of the average. That of a bursty workload spans several of its periods.
	steadyMemory = 10 * 60
	burstyMemory = 90 * 60
	// A rate that differs from the average by stepFactor for stepTime replaces the average. Anything
	// shorter is a burst or a gap, which a move would come too late for.
	stepFactor = 2
	stepTime   = 90
)

// Meter averages the load of one workload under one grant. The zero value knows nothing. Its fields
// have a fixed size, so that encoding/binary can store it.
type Meter struct {
	Age     float64 // time since the grant
	History float64 // time that the average stands for
	Average float64
	Idle    float64 // the fraction of that time in which the rate was far below the average, or 0
	// Step is the run of samples, up to the latest, that are all far above or all far below the
	// average. They enter the average when the run ends.
	Step struct{ Time, Sum float64 }
}

// Resume returns a Meter that continues from the load that an earlier owner has measured.
// burstyFor is the result of its [Meter.BurstyFor].
func Resume(rate float64, burstyFor uint32) Meter {
	if burstyFor > 0 {
		return Meter{History: float64(burstyFor), Average: rate, Idle: 0.9}
	}
	return Meter{History: steadyMemory, Average: rate}
}

// Known reports whether Average is the workload's load.
func (m *Meter) Known() bool { return m.History >= minHistory }

// bursty reports whether the workload is idle most of the time.
func (m *Meter) bursty() bool { return m.Idle > 0.5 }

// BurstyFor returns the seconds that the average of a bursty workload stands for, and 0 for a steady one.
func (m *Meter) BurstyFor() uint32 {
	if !m.bursty() {
		return 0
	}
	return uint32(min(m.History, burstyMemory))
}

// Add records the mean rate of the time since the previous call, or since the grant.
func (m *Meter) Add(rate, seconds float64) {
	warm := m.Age >= warmUp
	if m.Age += seconds; !warm {
		return
	}
	direction := m.direction(rate)
	if step := m.Step; step.Time > 0 && direction != m.direction(step.Sum/step.Time) {
		m.Step.Time, m.Step.Sum = 0, 0
		m.average(step.Sum/step.Time, step.Time)
		direction = m.direction(rate)
	}
	if direction == 0 {
		m.average(rate, seconds)
		return
	}
	m.Step.Time += seconds
	m.Step.Sum += rate * seconds
	// Samples are not exactly an Interval apart.
	if m.Step.Time > stepTime-Interval.Seconds()/2 {
		*m = Meter{Age: m.Age, History: m.Step.Time, Average: m.Step.Sum / m.Step.Time}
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

// average adds a period to the average, which is a plain mean until it stands for the whole memory.
func (m *Meter) average(rate, seconds float64) {
	memory := float64(steadyMemory)
	if m.bursty() {
		memory = burstyMemory
	}
	m.History = min(m.History+seconds, max(memory, seconds))
	share := seconds / m.History
	m.Average += share * (rate - m.Average)
	if m.Idle *= 1 - share; rate <= m.Average/stepFactor {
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
