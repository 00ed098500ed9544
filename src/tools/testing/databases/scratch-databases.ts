/**
 * Names the scratch databases on a server, and removes the databases that killed test runs have left behind.
 *
 * A name contains its creation time and a random part, so test apps in any number of processes can share a server. The
 * time comes from the server, because a test may have replaced the clock of its process.
 */
import { randomBytes } from 'node:crypto'
import type { ScratchServer } from './contract.ts'

const prefix = 'headrace_test_'
const namePattern = new RegExp(`^${prefix}(\\d{10})_[0-9a-f]{16}$`)
/** A scratch database of this age no longer belongs to a running test. */
const abandonedAfterS = 24 * 3_600
/** The limit keeps a single test from being delayed for long. */
const abandonedPerCallMax = 2

/** Drops some abandoned scratch databases first. */
export async function nextScratchName(server: ScratchServer): Promise<string> {
  const { nowS, names } = await server.list(prefix)
  const abandoned = names.filter((name) => nowS - Number(namePattern.exec(name)?.[1] ?? nowS) > abandonedAfterS)
  // A database that cannot be dropped must not fail an unrelated test.
  for (const name of abandoned.slice(0, abandonedPerCallMax)) await server.drop(name).catch(() => undefined)
  return `${prefix}${nowS}_${randomBytes(8).toString('hex')}`
}

/** Returns the URL of the database `name` on the server at `serverUrl`, with the same account and settings. */
export function databaseUrl(serverUrl: string, name: string): string {
  const url = new URL(serverUrl)
  url.pathname = `/${name}`
  // Some clients prefer these parameters to the path.
  for (const parameter of ['database', 'dbname']) if (url.searchParams.has(parameter)) url.searchParams.delete(parameter)
  return url.href
}
