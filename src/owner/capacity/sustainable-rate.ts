/** Whether a machine carries the rate that the default options are made for, for the start and the doctor alike. */
import type { Limits } from '../../app/options.ts'
import type { HomeSpace } from '../../home/contract.ts'
import { type Finding, finding } from '../../link/finding-contract.ts'
import { defaultPerSecond, type HomeKind, idsIn, outcomeCosts, roomFor } from '../../models/storage.ts'
import { formatBytes, formatElapsed } from '../../std/text/format.ts'
import { memoryBytes } from '../../std/os/machine.ts'

export interface Machine {
  readonly home: HomeKind
  readonly memoryBytes: number
  /** What outcomes can have of the disk; null when it is not known, as that of a server. */
  readonly diskBytes: number | null
}

/** What is left, and what the outcomes of now will give back. The rows of the app stay. */
export const diskForOutcomes = ({ leftBytes, homeBytes }: HomeSpace, outcomes: number): number =>
  leftBytes + Math.min(homeBytes, outcomes * outcomeCosts.sqlite.diskBytes)

/** 'info' for a machine that is too small: most apps never have that rate, and a running one warns by its own. */
export function carried(machine: Machine, limits: Pick<Limits, 'outcomeRetentionMs' | 'outcomesMax'>): Finding {
  const { home, diskBytes } = machine
  const { outcomeRetentionMs: retentionMs, outcomesMax } = limits
  const outcomesOfOne = roomFor({ home, perSecond: 1, retentionMs }).outcomes
  const wanted = Math.min(defaultPerSecond, outcomesMax / outcomesOfOne)
  const needs = roomFor({ home, perSecond: wanted, retentionMs })
  const parts = [
    { name: 'disk', has: diskBytes, needs: needs.diskBytes, outcomes: (diskBytes ?? Infinity) / outcomeCosts[home].diskBytes },
    { name: 'memory', has: machine.memoryBytes, needs: needs.startMemoryBytes, outcomes: idsIn(machine.memoryBytes) },
  ].filter(({ outcomes }) => outcomes < needs.outcomes)
  const kept = `around the clock, with outcomes kept for ${formatElapsed(retentionMs)}`
  if (parts.length === 0) {
    const unseen = diskBytes === null ? ` Home's database server needs ${formatBytes(needs.diskBytes)} of disk at that rate.` : ''
    return finding('room', 'ok', `This machine has capacity for ${rateText(wanted)} ${kept}.${unseen}`)
  }
  const perSecond = Math.min(...parts.map(({ outcomes }) => outcomes)) / outcomesOfOne
  const lacks = parts.map((part) => `${formatBytes(part.needs)} of ${part.name} (it has ${formatBytes(part.has ?? 0)})`).join(' and ')
  const found = `This machine sustains ${rateText(perSecond)} ${kept}. For ${rateText(wanted)}, give it ${lacks}, or lower outcomeRetentionMs.`
  return finding('room', 'info', found, undefined, { perSecond: Math.floor(perSecond), lacks: parts.map(({ name }) => name) })
}

/** It may own home next. */
export const carriedByStandby = (limits: Limits): Finding =>
  carried({ home: 'postgres', memoryBytes: memoryBytes(), diskBytes: null }, limits)

/** Rounded down to two digits: the model knows no more. */
function rateText(perSecond: number): string {
  if (perSecond < 1) return 'less than 1 command a second'
  const step = 10 ** Math.max(0, Math.floor(Math.log10(perSecond)) - 1)
  const rate = Math.floor(perSecond / step) * step
  // Every start needs this text, and the first `toLocaleString` of a process takes about 25 ms.
  return `${String(rate).replace(/\B(?=(?:\d{3})+$)/g, ',')} command${rate === 1 ? '' : 's'} a second`
}
