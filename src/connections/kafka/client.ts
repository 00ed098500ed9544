/** Loads the Kafka client library on first use, because the library is an optional peer. */
import type * as Library from '@platformatic/kafka'
import { HeadraceError } from '../../std/errors/errors.ts'
import { fieldOf } from '../../std/errors/thrown-values.ts'

export type Client = typeof Library

/** Throws 'engine-refused' if the library is not installed. */
export async function loadClient(): Promise<Client> {
  try {
    return await import('@platformatic/kafka')
  } catch (error) {
    if (!/MODULE_NOT_FOUND$/.test(String(fieldOf(error, 'code')))) throw error
    throw new HeadraceError('engine-refused', 'The package @platformatic/kafka is missing: npm install @platformatic/kafka')
  }
}
