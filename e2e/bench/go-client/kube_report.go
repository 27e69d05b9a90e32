package main

import "time"

// A report holds what has happened since the previous one.
type report struct {
	// Acknowledged writes, from their due time to the response.
	Latencies histogram `json:"latencies"`
	// Watch events, from the due time of their write to their arrival.
	Lags         histogram `json:"lags"`
	Failed       int       `json:"failed"`
	LostWatches  int       `json:"lost_watches"`
	PayloadBytes int       `json:"payload_bytes"`
	// The cause of the first failed write, and of the first lost watch.
	WriteError string `json:"write_error"`
	WatchError string `json:"watch_error"`
	IsTaskDone bool   `json:"is_task_done"`
	TaskError  string `json:"task_error"`
}

// A histogram counts durations by their bucket's lower bound, in microseconds. A bucket is at most
// 5 % wide, and every power of ten starts one, so that the limits of 100 ms and 1 s are exact.
type histogram map[int64]int

func newReport() report {
	return report{Latencies: histogram{}, Lags: histogram{}}
}

func (h histogram) record(duration time.Duration) {
	micros, width := duration.Microseconds(), int64(10)
	for micros >= 200*width {
		width *= 10
	}
	h[micros-micros%width]++
}

func (r *report) failWrite(err error) {
	if r.Failed++; r.Failed == 1 {
		r.WriteError = err.Error()
	}
}

func (r *report) loseWatch(err error) {
	if r.LostWatches++; r.LostWatches == 1 {
		r.WatchError = err.Error()
	}
}

// takeReport audits the watches, and starts a new report.
func (p *controlPlane) takeReport() report {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	now := sinceStart()
	for _, server := range p.servers {
		if server.state == memberDown {
			continue
		}
		for _, w := range server.watches {
			if err := w.audit(now); err != nil {
				p.report.loseWatch(err)
			}
		}
		// A stalled watch has no events that would show its lag.
		if age := server.backlogAge(now); age > 0 && server.state == serving {
			p.report.Lags.record(age)
		}
	}
	taken := p.report
	p.report = newReport()
	return taken
}

func (p *controlPlane) finishTask(err error) {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	p.report.IsTaskDone = true
	if err != nil {
		p.report.TaskError = err.Error()
	}
}
