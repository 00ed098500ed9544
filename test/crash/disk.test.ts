/** Checks how a missing mount permission is reported. The tests that fill a disk or simulate a power cut need that permission. */
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { afterEach, expect, test, vi } from 'vitest'
import { whyNoPowerCut, whyNoSmallDisk } from './disk.ts'

afterEach(() => void vi.unstubAllEnvs())

test.each([
  ['a small disk', whyNoSmallDisk],
  ['a power cut', whyNoPowerCut],
])('without permission to mount, tests of %s are skipped, or fail with instructions if CI is set', (_, why) => {
  const folder = mkdtempSync(join(tmpdir(), 'headrace-mount-'))
  try {
    writeFileSync(join(folder, 'mount'), '#!/bin/sh\necho "mount: must be superuser" >&2\nexit 1\n', { mode: 0o755 })
    // Stub these programs. The machine may lack them, and a missing program would be reported before the mount error.
    for (const program of ['mkfs.ext4', 'perl']) writeFileSync(join(folder, program), '#!/bin/sh\n', { mode: 0o755 })
    vi.stubEnv('PATH', `${folder}:${process.env['PATH']}`)
    const expectedMessage = /this needs the right to mount disks: .*docker run --privileged.* \(mount: must be superuser\)/
    vi.stubEnv('CI', '')
    expect(why()).toMatch(expectedMessage)
    vi.stubEnv('CI', 'true')
    expect(why).toThrow(expectedMessage)
  } finally {
    rmSync(folder, { recursive: true, force: true })
  }
})
