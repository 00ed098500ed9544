/**
 * Benchmarks a node that receives more requests than it can serve, and the HTTP client `headrace/client`. Run with
 * `npm run bench -- balance`.
 */
import { clients } from './balance/client.ts'
import { overloads } from './balance/overload.ts'
import { bench } from './harness.ts'

export default bench('balance', { libraries: ['fastify'], comparisons: [...overloads, clients] })
