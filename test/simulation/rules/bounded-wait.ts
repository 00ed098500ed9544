/** Checks that while one node is unavailable, requests to the other nodes wait at most about three seconds (see docs/operate/nodes.md). */
import { clockDriftMax } from '../world.ts'
import type { MakeRule } from './rule.ts'

/** The simulated time in which the slowest possible clock advances by three seconds, in milliseconds. */
const waitMsMax = 3_000 / (1 - clockDriftMax)

export const boundedWait: MakeRule = (violated) => ({
  waitedDuringOutage(what, ms) {
    if (ms > waitMsMax) violated(`${what} waits for ${Math.round(ms)} ms while another node is unavailable`)
  },
})
