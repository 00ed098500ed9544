/** While one node is away, requests to the others wait two or three seconds at most (docs/operate/nodes.md). */
import { clockDriftMax } from '../world.ts'
import type { MakeRule } from './rule.ts'

/** Three seconds of the slowest clock, in milliseconds. */
const waitMsMax = 3_000 / (1 - clockDriftMax)

export const boundedWait: MakeRule = (violated) => ({
  waitedDuringOutage(what, ms) {
    if (ms > waitMsMax) violated(`${what} waits for ${Math.round(ms)} ms while another node is away`)
  },
})
