import { readFileSync } from 'node:fs'
import path from 'node:path'
import { describe, expect, test } from 'vitest'
import { root } from './tree.ts'

interface Locked {
  readonly version?: string
  readonly resolved?: string
  readonly optionalDependencies?: Readonly<Record<string, string>>
}

const lock = JSON.parse(readFileSync(path.join(root, 'package-lock.json'), 'utf8')) as {
  readonly packages: Readonly<Record<string, Locked>>
}

describe('package-lock.json', () => {
  test('lists the optional packages of every platform, which npm ci requires', () => {
    const missing = Object.entries(lock.packages).flatMap(([owner, { optionalDependencies = {} }]) =>
      Object.keys(optionalDependencies)
        .filter((name) => !isLocked(owner, name))
        .map((name) => `${owner} -> ${name}`),
    )
    expect(missing).toEqual([])
  })

  test('contains no registry URLs, so that npm installs from the configured registry', () => {
    const fixed = Object.entries(lock.packages).filter(([, { resolved }]) => resolved !== undefined)
    expect(fixed.map(([name]) => name)).toEqual([])
  })
})

/** Returns true if the lock file has the package `name` in the node_modules of the package `owner`, or in that of a parent folder. */
function isLocked(owner: string, name: string): boolean {
  for (let folder = owner; ; folder = folder.slice(0, Math.max(0, folder.lastIndexOf('/node_modules/')))) {
    if (lock.packages[`${folder === '' ? '' : `${folder}/`}node_modules/${name}`] !== undefined) return true
    if (folder === '') return false
  }
}
