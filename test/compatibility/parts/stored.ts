/** Loads the data that a release's queues, locks and other components stored. Each test gets its own copy of a file or database. */
import { copyFileSync, existsSync, mkdtempSync, readFileSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { basename, join } from 'node:path'
import { describe, onTestFinished } from 'vitest'
import { type ServerKind, serverMissing } from '../../support/dev-servers/servers.ts'
import { newDatabase } from '../../support/shared-servers.ts'
import { runSql } from '../dumps.ts'
import { makePrivate } from '../permissions.ts'
import type { Release } from '../releases.ts'

const pathOf = (release: Release, name: string): string => join(import.meta.dirname, '..', release, 'parts', name)

export const storedJson = <T>(release: Release, name: string): T => JSON.parse(readFileSync(pathOf(release, name), 'utf8')) as T

/** Copies a stored SQLite file to a temporary folder, with its write-ahead log if the release left one. Returns the path of the copy. */
export function storedFile(release: Release, name: string): string {
  const folder = mkdtempSync(join(tmpdir(), 'headrace-stored-'))
  onTestFinished(() => rmSync(folder, { recursive: true, force: true }))
  for (const file of [name, `${name}-wal`])
    if (existsSync(pathOf(release, file))) copyFileSync(pathOf(release, file), join(folder, basename(file)))
  makePrivate(folder)
  return join(folder, basename(name))
}

/** Loads a stored dump into a new database, and returns the URL of that database. */
export async function storedDatabase(release: Release, name: string, kind: 'postgres' | 'mariadb'): Promise<string> {
  const url = await newDatabase(kind)
  await runSql(url, readFileSync(pathOf(release, name), 'utf8'))
  return url
}

/** Like `describe`, but skips the tests if one of the required servers is not installed. */
export function describeOn(kinds: readonly (ServerKind | 'etcd')[], name: string, tests: () => void): void {
  const missing = kinds.map(serverMissing).find((why) => why !== null)
  describe.skipIf(missing !== undefined)(missing === undefined ? name : `${name} (${missing})`, tests)
}

export function closedAtEnd<T extends { close(): unknown }>(opened: T): T {
  onTestFinished(async () => void (await opened.close()))
  return opened
}
