/** The folder in which tests cache files that are slow to create or to download. */
import { homedir } from 'node:os'
import { join } from 'node:path'

export const testCacheFolder = (): string => join(process.env['XDG_CACHE_HOME'] || join(homedir(), '.cache'), 'headrace-tests')
