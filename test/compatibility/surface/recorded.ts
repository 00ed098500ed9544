/** Reads the files in which `record.ts` recorded the public interface of a release. */
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import type { Release } from '../releases.ts'
import { exceptionsIn } from './exceptions.ts'
import { factsIn } from './facts.ts'

export function recorded(release: Release) {
  const read = (name: string): string => readFileSync(join(import.meta.dirname, '..', release, 'surface', name), 'utf8')
  return { types: read('types.txt'), facts: factsIn(read('facts.txt')), exceptions: exceptionsIn(read('exceptions.txt')) }
}
