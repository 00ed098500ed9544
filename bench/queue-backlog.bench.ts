/** Runs only the part of the `queue` benchmark that measures a backlog of a million messages. Run with `npm run bench -- queue-backlog`. */
import { bench } from './harness.ts'
import { backlogs } from './queue/backlog.ts'

export default bench('queue-backlog', { comparisons: backlogs() })
