/**
 * Faults planted into a copy of the build, to see that the crash suite finds
 * them. Each is a few exact replacements of text: one that does not fit exactly
 * once is out of date, and says so, since it would plant nothing.
 */
import { cpSync, mkdirSync, readFileSync, symlinkSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { sampled } from '../support/sample.ts'
import { builtDist, temporaryFolder } from './world.ts'

export interface Replacement {
  /** In dist. */
  readonly file: string
  readonly from: string
  readonly to: string
}

const root = fileURLToPath(new URL('../..', import.meta.url))

/** The folder of a build with the fault in it. */
export function planted(replacements: readonly Replacement[], atEnd: (clean: () => void) => void): string {
  const folder = temporaryFolder(atEnd)
  const dist = join(folder, 'dist')
  mkdirSync(dist)
  cpSync(builtDist, dist, { recursive: true, filter: (path) => !path.endsWith('.map') && !path.endsWith('.d.ts') })
  cpSync(join(root, 'package.json'), join(folder, 'package.json'))
  symlinkSync(join(root, 'node_modules'), join(folder, 'node_modules'))
  for (const replacement of replacements) writeFileSync(join(dist, replacement.file), replaced(dist, replacement))
  return dist
}

/** A sample of the faults. One that is out of date fails every run, whether it is drawn or not. */
export function sampledFaults<Fault extends { readonly replacements: readonly Replacement[] }>(
  faults: readonly Fault[],
  count: number,
  file: string,
): readonly Fault[] {
  for (const { replacements } of faults) for (const replacement of replacements) replaced(builtDist, replacement)
  return sampled(faults, count, file)
}

function replaced(dist: string, { file, from, to }: Replacement): string {
  const text = readFileSync(join(dist, file), 'utf8')
  const times = text.split(from).length - 1
  if (times !== 1)
    throw new Error(
      `The planted fault is out of date: dist/${file} has ${times} times ${JSON.stringify(from)}, where once is wanted. Write it anew.`,
    )
  return text.replace(from, () => to)
}
