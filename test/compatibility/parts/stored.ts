/** What the parts of a release have stored, in places of a test's own. */
import { copyFileSync, existsSync, mkdtempSync, readFileSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { basename, join } from 'node:path'
import { describe, onTestFinished } from 'vitest'
import { type ServerKind, serverMissing } from '../../../src/dev-servers/binaries.ts'
import { newDatabase } from '../../support/shared-servers.ts'
import { runSql } from '../dumps.ts'
import type { Release } from '../releases.ts'

const pathOf = (release: Release, name: string): string => join(import.meta.dirname, '..', release, 'parts', name)

export const storedJson = <T>(release: Release, name: string): T => JSON.parse(readFileSync(pathOf(release, name), 'utf8')) as T

/** The path of a copy, with the write-ahead log if the release left one. */
export function storedFile(release: Release, name: string): string {
  const folder = mkdtempSync(join(tmpdir(), 'headrace-stored-'))
  onTestFinished(() => rmSync(folder, { recursive: true, force: true }))
  const copy = join(folder, basename(name))
  copyFileSync(pathOf(release, name), copy)
  if (existsSync(pathOf(release, `${name}-wal`))) copyFileSync(pathOf(release, `${name}-wal`), `${copy}-wal`)
  return copy
}

/** The url of a new database with a dump in it. */
export async function storedDatabase(release: Release, name: string, kind: 'postgres' | 'mariadb'): Promise<string> {
  const url = await newDatabase(kind)
  await runSql(url, readFileSync(pathOf(release, name), 'utf8'))
  return url
}

/** A group that is skipped where one of its servers is not installed. */
export function describeOn(kinds: readonly (ServerKind | 'etcd')[], name: string, tests: () => void): void {
  const missing = kinds.map(serverMissing).find((why) => why !== null)
  describe.skipIf(missing !== undefined)(missing === undefined ? name : `${name} (${missing})`, tests)
}

export function closedAtEnd<T extends { close(): unknown }>(opened: T): T {
  onTestFinished(async () => void (await opened.close()))
  return opened
}
