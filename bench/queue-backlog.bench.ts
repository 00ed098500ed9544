/** The figures of `queue` about a million waiting messages, alone. `npm run bench -- queue-backlog`. */
import { bench } from './harness.ts'
import { backlogs } from './queue/backlog.ts'

export default bench('queue-backlog', { comparisons: backlogs() })
