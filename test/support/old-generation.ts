/** Measures how much of the garbage of some work the collections of the young generation cannot free. */
import { getHeapSpaceStatistics, setFlagsFromString } from 'node:v8'
import { runInNewContext } from 'node:vm'

const callers = 20
const turns = 250
const payloadLength = 512
const pointerBytes = 8

const oldBytes = (): number => getHeapSpaceStatistics().find(({ space_name }) => space_name === 'old_space')?.space_used_size ?? NaN

/** Calls `use` concurrently with many payloads, and returns the share of them that has reached the old generation. */
export async function promotedShare(use: (payload: readonly number[], index: number) => Promise<unknown>): Promise<number> {
  setFlagsFromString('--expose-gc')
  const gc = runInNewContext('gc') as (options?: { type: 'minor' }) => void
  const call = async (_: unknown, caller: number): Promise<void> => {
    for (let turn = 0; turn < turns; turn++) await use(new Array<number>(payloadLength).fill(turn), turn * callers + caller)
  }
  // The first run compiles the code. The full collections then move the long-lived objects to the old generation.
  await Promise.all(Array.from({ length: callers }, call))
  gc()
  gc()
  const before = oldBytes()
  await Promise.all(Array.from({ length: callers }, call))
  gc({ type: 'minor' })
  gc({ type: 'minor' })
  return (oldBytes() - before) / (callers * turns * payloadLength * pointerBytes)
}
