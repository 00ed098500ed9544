/** Every wait ends: soon after the last fault everybody has an answer. */
import type { MakeRule } from './rule.ts'

/** In milliseconds. What was held back on its way is sent again within 20 seconds. */
const faultFreeMsMax = 22_000

export const ends: MakeRule = (violated) => ({
  waited(what, faultFreeMs) {
    if (faultFreeMs > faultFreeMsMax) violated(`${what}: ${Math.round(faultFreeMs / 1000)} s without an answer while nothing failed`)
  },
})
