/**
 * Shrinks a simulation run that violates a rule. Removes faults and requests as long as the same rule is still
 * violated. The algorithm is delta debugging (Zeller and Hildebrandt, 2002).
 */
import { type History, type HistoryOptions, history } from './history.ts'

export interface ShrinkResult {
  readonly options: HistoryOptions
  readonly history: History
  readonly attempts: number
}

export async function shrink(first: HistoryOptions, failing: History, attemptsMax: number): Promise<ShrinkResult> {
  const rule = failing.violations[0]?.rule
  let best = { options: first, history: failing }
  let attempts = 0
  const stillFails = async (change: Partial<HistoryOptions>): Promise<boolean> => {
    if (attempts >= attemptsMax) return false
    attempts += 1
    const options = { ...best.options, ...change }
    const result = await history(options)
    if (result.violations[0]?.rule !== rule) return false
    best = { options: { ...options, only: new Set(result.executed) }, history: result }
    return true
  }
  const secondsToViolation = (): number => Math.ceil((best.history.violations[0]?.atMs ?? 0) / 1_000) + 1

  // If the violation is detected only at the end of the run, a run of half the duration may still reproduce it.
  for (let seconds = secondsToViolation(); seconds >= 4; seconds = Math.floor(seconds / 2))
    if (seconds < (best.options.seconds ?? Number.POSITIVE_INFINITY) && !(await stillFails({ seconds }))) break
  await stillFails({ only: new Set(best.history.executed) })

  for (let parts = 2; ;) {
    const all = [...best.history.executed]
    const size = Math.ceil(all.length / parts)
    let shorter = false
    for (let from = 0; from < all.length && !shorter; from += size)
      shorter = await stillFails({ only: new Set([...all.slice(0, from), ...all.slice(from + size)]) })
    if (shorter) parts = Math.max(2, parts - 1)
    else if (size <= 1 || attempts >= attemptsMax) break
    else parts = Math.min(all.length, parts * 2)
  }
  return { ...best, attempts }
}
