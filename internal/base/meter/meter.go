package meter

import (
	"math"
	"strconv"
)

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
	Age       float64 // time since the grant
	History   float64 // time that the average stands for
	Average   float64
	Deviation float64 // the mean distance of the samples from the average
	// Step is the run of samples, up to the latest, that are all far above or all far below the
	// average. They enter the average when the run ends.
	Step struct{ Time, Sum float64 }
}

// Resume returns a Meter that continues from the load that an earlier owner has measured.
func Resume(rate float64, bursty bool) Meter {
	if bursty {
		return Meter{History: burstyMemory / 2, Average: rate, Deviation: 1.5 * rate}
	}
	return Meter{History: steadyMemory, Average: rate}
}

// Known reports whether Average is the workload's load.
func (m *Meter) Known() bool { return m.History >= minHistory }

// Bursty reports whether the workload is idle for more than about half of the time.
func (m *Meter) Bursty() bool { return m.Deviation > m.Average }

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
	case rate < m.Average/stepFactor && !m.Bursty():
		return -1
	}
	return 0
}

// average adds a period to the average, which is a plain mean until it stands for the whole memory.
func (m *Meter) average(rate, seconds float64) {
	memory := float64(steadyMemory)
	if m.Bursty() {
		memory = burstyMemory
	}
	m.History = min(m.History+seconds, max(memory, seconds))
	share := seconds / m.History
	// The earlier samples are now further from the average too, which the factor 2 stands for.
	distance := math.Abs(rate - m.Average)
	m.Average += share * (rate - m.Average)
	m.Deviation += share * (min(2*(1-share), 1)*distance - m.Deviation)
}

// Format formats a load with three significant digits, but without rounding an integer part.
func Format(load float64) string {
	if load >= 100 && load < 1e12 {
		return strconv.FormatFloat(load, 'f', 0, 64)
	}
	return strconv.FormatFloat(load, 'g', 3, 64)
}
