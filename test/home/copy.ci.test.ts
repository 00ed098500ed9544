/** Tests that a killed backup leaves no backup, and that a killed restore leaves either all old files or all new files. */
import { existsSync, readdirSync } from 'node:fs'
import { join } from 'node:path'
import { expect, test } from 'vitest'
import { copyApp } from '../../src/home/sqlite/backup/backup.ts'
import { newFolder, openOn, put, rowsIn } from '../support/home/sqlite/homes.ts'
import type { CopyCrashPointName } from '../../src/std/crash-point.ts'
import { headrace } from '../cli/headrace.ts'

const names = ['left', 'right'] as const
const old = ['id-1']
const all = ['id-1', 'id-2']

/** Creates an app that has applied two commands, and a backup that was taken after the first command. */
async function backedUp(): Promise<{ readonly dataDir: string; readonly copy: string }> {
  const dataDir = newFolder()
  const copy = join(newFolder(), 'backup')
  const home = await openOn(dataDir, names)
  await put(home, names, 1)
  await copyApp(join(dataDir, 'left.sqlite'), copy)
  await put(home, names, 2)
  await home.close()
  return { dataDir, copy }
}

async function killedAt(point: `${CopyCrashPointName}${'' | ':2'}`, ...command: string[]): Promise<void> {
  expect((await headrace(command, { environment: { HEADRACE_CRASH_POINT: point } })).signal).toBe('SIGKILL')
}

test.for([
  ['restore.before-decision', all],
  ['restore.between-files', old],
  ['restore.between-files:2', old],
  ['restore.before-end', old],
] as const)('a restore that is killed at %s is fully applied or not applied after the next start', async ([point, expected]) => {
  const { dataDir, copy } = await backedUp()
  await killedAt(point, 'restore', copy, '--data', dataDir, '--replace')
  await put(await openOn(dataDir, names), names, 3)
  for (const name of names) expect(rowsIn(dataDir, name)).toEqual([...expected, 'id-3'])
})

test.for(['backup.between-files', 'backup.before-end'] as const)(
  'a backup that is killed at %s leaves only a folder that is marked as unfinished',
  async (point) => {
    const { dataDir } = await backedUp()
    const folder = newFolder()
    await killedAt(point, 'backup', join(folder, 'killed'), '--data', dataDir)
    expect(existsSync(join(folder, 'killed'))).toBe(false)
    expect(readdirSync(folder)).toEqual([expect.stringMatching(/^killed\.unfinished-/)])
    await openOn(dataDir, names)
    for (const name of names) expect(rowsIn(dataDir, name)).toEqual(all)
  },
)
