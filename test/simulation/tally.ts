/** Statistics of simulation runs, summed over all processes that ran them. */
import { formatCount, wrapped } from './text.ts'

export interface Tally {
  histories: number
  violated: number
  virtualMs: number
  commands: number
  cpuMs: number
}

export const emptyTally = (): Tally => ({ histories: 0, violated: 0, virtualMs: 0, commands: 0, cpuMs: 0 })

export function addTally(to: Tally, one: Tally): void {
  for (const name of Object.keys(to) as (keyof Tally)[]) to[name] += one[name]
}

export function summary({ histories, violated, virtualMs, commands, cpuMs }: Tally): string {
  const cpuS = cpuMs / 1_000
  return wrapped(
    `Histories: ${formatCount(histories)}, with a violation: ${violated}. ${formatCount(virtualMs / 1_000)} virtual seconds and ${formatCount(commands)} commands in ${formatCount(cpuS)} s of processor time: ${formatCount(virtualMs / 1_000 / cpuS)} s and ${formatCount(commands / cpuS)} commands a second.`,
  )
}
