/** Where tests keep what takes long to make or to fetch. */
import { homedir } from 'node:os'
import { join } from 'node:path'

export const testCacheFolder = (): string => join(process.env['XDG_CACHE_HOME'] || join(homedir(), '.cache'), 'headrace-tests')
