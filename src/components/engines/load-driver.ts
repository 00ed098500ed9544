/** Loads drivers whose client library is an optional peer dependency. */
import { HeadraceError } from '../../std/errors/errors.ts'

/** Throws 'engine-refused' if the library is missing. */
export async function loadDriver<Driver>(library: string, load: () => Promise<Driver>): Promise<Driver> {
  try {
    return await load()
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code !== 'ERR_MODULE_NOT_FOUND') throw error
    throw new HeadraceError('engine-refused', `The package ${library} is missing: npm install ${library}`)
  }
}
