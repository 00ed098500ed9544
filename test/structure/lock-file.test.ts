import { readFileSync } from 'node:fs'
import path from 'node:path'
import { describe, expect, test } from 'vitest'
import { root } from './tree.ts'

interface Locked {
  readonly version?: string
  readonly resolved?: string
  readonly dependencies?: Readonly<Record<string, string>>
  readonly devDependencies?: Readonly<Record<string, string>>
  readonly optionalDependencies?: Readonly<Record<string, string>>
}

/** The packages of a lock file, by their folder. The folder of the project itself is the empty string. */
type Packages = Readonly<Record<string, Locked>>

const packagesOf = (file: string): Packages => (JSON.parse(readFileSync(path.join(root, file), 'utf8')) as { packages: Packages }).packages

describe.each(['package-lock.json', 'bench/package-lock.json'])('%s', (file) => {
  const packages = packagesOf(file)

  test('lists the optional packages of every platform, which npm ci requires', () => {
    const missing = Object.entries(packages).flatMap(([owner, { optionalDependencies = {} }]) =>
      Object.keys(optionalDependencies)
        .filter((name) => !isLocked(packages, owner, name))
        .map((name) => `${owner} -> ${name}`),
    )
    expect(missing).toEqual([])
  })

  test('contains no registry URLs, so that npm installs from the configured registry', () => {
    const fixed = Object.entries(packages).filter(([, { resolved }]) => resolved !== undefined)
    expect(fixed.map(([name]) => name)).toEqual([])
  })
})

test("the benchmarks' competitors lock the same major version of each package that scripts/setup.mjs replaces with ours", () => {
  const ours = packagesOf('package-lock.json')
  const theirs = packagesOf('bench/package-lock.json')
  const shared = Object.keys({ ...ours['']?.dependencies, ...ours['']?.devDependencies }).filter((name) => `node_modules/${name}` in theirs)
  const majorsIn = (packages: Packages): string[] =>
    shared.map((name) => `${name} ${packages[`node_modules/${name}`]?.version?.split('.')[0]}`)
  expect(shared).toContain('pg')
  expect(majorsIn(theirs)).toEqual(majorsIn(ours))
})

/** Returns true if the lock file has the package `name` in the node_modules of the package `owner`, or in that of a parent folder. */
function isLocked(packages: Packages, owner: string, name: string): boolean {
  for (let folder = owner; ; folder = folder.slice(0, Math.max(0, folder.lastIndexOf('/node_modules/')))) {
    if (packages[`${folder === '' ? '' : `${folder}/`}node_modules/${name}`] !== undefined) return true
    if (folder === '') return false
  }
}
