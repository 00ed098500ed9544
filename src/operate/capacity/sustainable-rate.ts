/**
 * Checks whether a machine can sustain the command rate that the default options are designed for. Both startup and
 * `headrace doctor` use this check.
 */
import type { Limits } from '../../app/options.ts'
import type { HomeSpace } from '../../home/contract.ts'
import { type Finding, finding } from '../../link/doctor-report-contract.ts'
import { defaultPerSecond, type HomeKind, idsThatFit, outcomeCosts, capacityFor } from '../models/outcome-storage-costs.ts'
import { formatBytes, formatElapsed } from '../../std/text/format.ts'
import { memoryBytes } from '../../std/os/machine.ts'

export interface Machine {
  readonly home: HomeKind
  readonly memoryBytes: number
  /** The space for outcomes. Null if it is not known, as for a home on a database server. */
  readonly diskBytes: number | null
}

/** The free space, plus the space that the current outcomes release when they expire. The app's rows never expire. */
export const diskForOutcomes = ({ leftBytes, homeBytes }: HomeSpace, outcomes: number): number =>
  leftBytes + Math.min(homeBytes, outcomes * outcomeCosts.sqlite.diskBytes)

/**
 * A machine that is too small gets only the level 'info', because most apps never reach that rate, and a running app
 * warns based on its actual rate.
 */
export function checkSustainableRate(machine: Machine, limits: Pick<Limits, 'outcomeRetentionMs' | 'outcomesMax'>): Finding {
  const { home, diskBytes } = machine
  const { outcomeRetentionMs: retentionMs, outcomesMax } = limits
  const outcomesPerUnitRate = capacityFor({ home, perSecond: 1, retentionMs }).outcomes
  const targetPerSecond = Math.min(defaultPerSecond, outcomesMax / outcomesPerUnitRate)
  const needs = capacityFor({ home, perSecond: targetPerSecond, retentionMs })
  const shortfalls = [
    { name: 'disk', has: diskBytes, needs: needs.diskBytes, outcomes: (diskBytes ?? Infinity) / outcomeCosts[home].diskBytes },
    { name: 'memory', has: machine.memoryBytes, needs: needs.startMemoryBytes, outcomes: idsThatFit(machine.memoryBytes) },
  ].filter(({ outcomes }) => outcomes < needs.outcomes)
  const retentionText = `around the clock, with outcomes kept for ${formatElapsed(retentionMs)}`
  if (shortfalls.length === 0) {
    const serverDiskText = diskBytes === null ? ` Home's database server needs ${formatBytes(needs.diskBytes)} of disk at that rate.` : ''
    return finding('room', 'ok', `This machine has capacity for ${rateText(targetPerSecond)} ${retentionText}.${serverDiskText}`)
  }
  const perSecond = Math.min(...shortfalls.map(({ outcomes }) => outcomes)) / outcomesPerUnitRate
  const lacks = shortfalls
    .map((shortfall) => `${formatBytes(shortfall.needs)} of ${shortfall.name} (it has ${formatBytes(shortfall.has ?? 0)})`)
    .join(' and ')
  const found = `This machine sustains ${rateText(perSecond)} ${retentionText}. For ${rateText(targetPerSecond)}, give it ${lacks}, or lower outcomeRetentionMs.`
  return finding('room', 'info', found, undefined, { perSecond: Math.floor(perSecond), lacks: shortfalls.map(({ name }) => name) })
}

/** A standby is checked too, because it may become the owner. */
export const checkStandbyRate = (limits: Limits): Finding =>
  checkSustainableRate({ home: 'postgres', memoryBytes: memoryBytes(), diskBytes: null }, limits)

/** Rounds down to two significant digits, because the model is not more precise than that. */
function rateText(perSecond: number): string {
  if (perSecond < 1) return 'less than 1 command a second'
  const step = 10 ** Math.max(0, Math.floor(Math.log10(perSecond)) - 1)
  const rate = Math.floor(perSecond / step) * step
  // Avoid `toLocaleString`: every start needs this text, and the first call in a process takes about 25 ms.
  return `${String(rate).replace(/\B(?=(?:\d{3})+$)/g, ',')} command${rate === 1 ? '' : 's'} a second`
}
