/** Benchmarks the HTTP client `headrace/client`. Run with `npm run bench -- balance`. */
import { clients } from './balance/client.ts'
import { bench } from './harness.ts'

export default bench('balance', { libraries: [], comparisons: [clients] })
