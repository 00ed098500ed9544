/** The client library `pg`, which is the user's to install. */
import { HeadraceError } from '../../std/errors.ts'

export async function driver(): Promise<typeof import('pg')> {
  try {
    const module = (await import('pg')) as typeof import('pg') & { readonly default?: typeof import('pg') }
    return module.default ?? module
  } catch (error) {
    throw new HeadraceError('engine-refused', 'The package pg is missing: npm install pg', { cause: error })
  }
}

/** The client would wait for answers that are under way. */
export function destroySocket(client: object): void {
  ;(client as { readonly connection?: { readonly stream?: { destroy(): void } } }).connection?.stream?.destroy()
}
