/** Shared fixtures of the crash tests: the initial contents of the databases, and a temporary folder for each test. */
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'

export interface World {
  readonly skus: readonly string[]
  readonly unitsPerSku: number
  readonly buyers: readonly string[]
  readonly balancePerBuyer: number
  readonly price: number
  /** The largest credit that is accepted. A larger credit is rejected after its handler has already written to the databases. */
  readonly creditMax: number
}

const named = (prefix: string, count: number): string[] => Array.from({ length: count }, (_, index) => `${prefix}${index}`)

/** The stock and the balances are small, so that products sell out and wallets run empty during a test. */
export const world: World = {
  skus: named('sku', 6),
  unitsPerSku: 60,
  buyers: named('buyer', 8),
  balancePerBuyer: 150,
  price: 3,
  creditMax: 50,
}

export const databaseNames = ['orders', 'stock', 'wallet'] as const

export type DatabaseName = (typeof databaseNames)[number]

/** The URLs of the databases that are on servers. All other databases are SQLite files in the data directory. */
export type Places = Readonly<Partial<Record<DatabaseName, string>>>

/** The build that the tests run. This is `dist`, unless HEADRACE_CRASH_DIST specifies another folder. */
export const builtDist = process.env['HEADRACE_CRASH_DIST'] ?? fileURLToPath(new URL('../../dist', import.meta.url))

/** Creates a temporary folder, which is removed when the calling test has finished. */
export function temporaryFolder(atEnd: (clean: () => void) => void): string {
  const folder = mkdtempSync(join(tmpdir(), 'headrace-crash-'))
  atEnd(() => rmSync(folder, { recursive: true, force: true }))
  return folder
}
