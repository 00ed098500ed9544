import { existsSync } from 'node:fs'
import { join } from 'node:path'
import { expect, test, vi } from 'vitest'
import { afterTest, temporaryFolder } from '../../../test/support/apps.ts'
import { openDatabase } from './file.ts'

test('refuses a Node.js whose SQLite driver can return wrong rows, and creates no file', () => {
  const versions = vi.spyOn(process, 'versions', 'get').mockReturnValue({ ...process.versions, node: '26.9.0' })
  afterTest(() => versions.mockRestore())
  const path = join(temporaryFolder(), 'shop.sqlite')
  expect(() => openDatabase('shop', path, { synchronous: 'full' })).toThrow('SQLite needs Node.js 26.10 or newer, and this is 26.9.0.')
  expect(existsSync(path)).toBe(false)
})
