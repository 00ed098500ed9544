/** Checks that no request waits forever. Every caller must get a response soon after the last fault has ended. */
import type { MakeRule } from './rule.ts'

/** The maximum wait after the last fault, in milliseconds. The network retransmits delayed packets within 20 seconds. */
const faultFreeMsMax = 22_000

export const ends: MakeRule = (violated) => ({
  waited(what, faultFreeMs) {
    if (faultFreeMs > faultFreeMsMax) violated(`${what}: ${Math.round(faultFreeMs / 1000)} s without a response while nothing failed`)
  },
})
