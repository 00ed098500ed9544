/**
 * Tests how a backup and a restore write to disk. A backup of a running app writes in small chunks, and both commands
 * sync their files before they report success.
 */
import { execFile } from 'node:child_process'
import { cpSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { promisify } from 'node:util'
import { describe, expect, test } from 'vitest'
import { newFolder, openOn, put, rowsIn, tamper } from '../support/home/sqlite/homes.ts'
import { headrace, main } from '../cli/headrace.ts'
import { skipSuffix, Disk, whyNoPowerCut, whyNoStrace } from '../crash/disk.ts'

const names = ['left', 'right'] as const
const why = whyNoPowerCut()

describe.skipIf(why !== null)(`a power cut${skipSuffix(why)}`, () => {
  test('loses neither a completed backup nor a completed restore', async ({ onTestFinished }) => {
    const disk = new Disk(onTestFinished)
    const [copy, restored] = [join(disk.folder, 'backup'), join(disk.folder, 'data')]
    /** Runs the CLI command in a separate process, so that no file on the disk stays open. Cuts the power when the command has finished. */
    const thenCut = async (...command: string[]): Promise<void> => {
      const powerOff = await disk.switch()
      const { code, stderr } = await headrace(command)
      await powerOff()
      disk.powerOn()
      expect(code, stderr).toBe(0)
    }
    const dataDir = newFolder()
    const home = await openOn(dataDir, names)
    await put(home, names, 1)
    await thenCut('backup', copy, '--data', dataDir)

    // Restore over newer database files that have write-ahead logs. The newer data must not reappear after the power cut.
    for (const number of [2, 3]) await put(home, names, number)
    cpSync(dataDir, restored, { recursive: true, filter: (path) => !path.endsWith('.lock') })
    await thenCut('restore', copy, '--data', restored, '--replace')
    const found = newFolder()
    cpSync(restored, found, { recursive: true })
    await openOn(found, names)
    for (const name of names) expect(rowsIn(found, name)).toEqual(['id-1'])
  })
})

const whyNoTrace = whyNoStrace()

describe.skipIf(whyNoTrace !== null)(`a backup of a running app${skipSuffix(whyNoTrace)}`, () => {
  // Two passes always bypass the page cache: reading the file and writing its copy. Computing the checksum of the copy is a third
  // such pass, unless the copy fits in the cache, where the integrity check can reuse it.
  test.for([
    { freeBytes: 1e9, inContainer: 1e9, passes: 2 },
    { freeBytes: 1e7, inContainer: 1e9, passes: 3 },
    { freeBytes: 1e9, inContainer: 1e7, passes: 3 },
  ])(
    'lowers its priority, bypasses the page cache, syncs every megabyte, and writes sha256sum checksums: %o',
    async ({ freeBytes, inContainer, passes }) => {
      const run = promisify(execFile)
      const [dataDir, copy, record] = [newFolder(), join(newFolder(), 'backup'), join(newFolder(), 'calls')]
      await openOn(dataDir, ['left'])
      tamper(dataDir, 'left', "insert into item values ('big', 0, randomblob(8000000)); pragma wal_checkpoint(truncate)")
      const traced = ['-f', '-qq', '-y', '-s0', '-o', record, '-e', 'trace=openat,pread64,pwrite64,fsync,fdatasync,setpriority']
      const memory = `data:text/javascript,import os from 'node:os'; os.freemem = () => ${freeBytes}; process.availableMemory = () => ${inContainer}; (await import('node:module')).syncBuiltinESMExports()`
      await run('strace', [...traced, process.execPath, '--import', memory, main, 'backup', copy, '--data', dataDir])
      const calls = readFileSync(record, 'utf8').split('\n')
      const ofCopy = calls.filter((call) => /(pwrite64|sync)\(.*unfinished-\w+\/left\.sqlite>/.test(call)).join('\n')
      const unsynced = ofCopy
        .split(/sync\(/)
        .map((part) => [...part.matchAll(/""(?:\.\.\.)?, (\d+)/g)].reduce((sum, [, bytes]) => sum + Number(bytes), 0))
      expect(Math.max(...unsynced)).toBe(1024 ** 2)
      const uncached = calls.filter((call) => /O_DIRECT\b/.test(call))
      expect(uncached).toHaveLength(passes)
      const steps = calls.filter((call) => /left\.sqlite>, .*, 262144, \d+\) += 262144$/.test(call))
      // Some file systems refuse `O_DIRECT` with EINVAL.
      if (!uncached.join().includes('EINVAL')) expect(steps.length).toBeGreaterThanOrEqual(passes * Math.floor(8e6 / 262_144))
      expect(calls).toContainEqual(expect.stringMatching(/setpriority\(PRIO_PROCESS, 0, 1\d/))
      expect((await run('sha256sum', ['-c', 'SHA256SUMS'], { cwd: copy })).stdout).toBe('left.sqlite: OK\n')
    },
  )
})
