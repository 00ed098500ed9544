/** Reads the environment variables that restrict a run, and checks that the programs for a run are installed. */
import { spawnSync } from 'node:child_process'
import type { Comparison } from '../harness.ts'

type Groups = Readonly<Record<string, Comparison | readonly Comparison[]>>

/** Returns how long each contender is measured in each round, which BENCH_SECONDS can override. */
export function secondsPerTurn(defaultSeconds: number): number {
  const seconds = Number(process.env['BENCH_SECONDS'] ?? defaultSeconds)
  if (!(seconds > 0 && seconds <= 3_600)) throw new Error('BENCH_SECONDS must be a number above 0, and at most 3600.')
  return seconds
}

/** Returns the comparisons that BENCH_GROUP and BENCH_CONTENDER select. */
export function selectComparisons(groups: Groups): readonly Comparison[] {
  return selectContender(selectGroups(groups, process.env['BENCH_GROUP']), process.env['BENCH_CONTENDER'])
}

function selectGroups(groups: Groups, name: string | undefined): Comparison[] {
  if (name === undefined) return Object.values(groups).flat()
  if (!Object.hasOwn(groups, name)) throw new Error(`BENCH_GROUP must be one of ${Object.keys(groups).join(', ')}, not '${name}'.`)
  return [groups[name] ?? []].flat()
}

function selectContender(comparisons: readonly Comparison[], name: string | undefined): readonly Comparison[] {
  if (name === undefined) return comparisons
  const known = new Set(comparisons.flatMap(({ contenders }) => Object.keys(contenders)))
  if (!known.has(name)) throw new Error(`BENCH_CONTENDER must be one of ${[...known].join(', ')}, not '${name}'.`)
  return comparisons.flatMap(({ unit, contenders: { [name]: contender }, figures }) =>
    contender === undefined
      ? []
      : [{ unit, contenders: { [name]: contender }, figures: figures.filter((figure) => 'of' in figure && figure.of === name) }],
  )
}

export function requirePrograms(): void {
  requireProgram('wrk', 'send the requests', 'wrk')
  requireProgram('cc', 'compile the relay', 'gcc libc6-dev')
}

function requireProgram(program: string, purpose: string, debianPackages: string): void {
  if (spawnSync(program, ['--version']).error === undefined) return
  throw new Error(`This benchmark needs ${program} on PATH to ${purpose}. On Debian or Ubuntu, run: apt-get install ${debianPackages}`)
}
