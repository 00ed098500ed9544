/** Shifts the wall clock of this process, so that the stored test data and its test do not depend on today's date. */
const { now } = Date
let shiftMs = 0

/** Sets `Date.now` to an ISO 8601 time. The clock keeps running from that time. */
export function setClock(time: string): void {
  shiftMs = Date.parse(time) - now()
  Date.now = () => now() + shiftMs
}

export function restoreClock(): void {
  // An object that has kept the shifted function gets the real time too.
  shiftMs = 0
  Date.now = now
}
