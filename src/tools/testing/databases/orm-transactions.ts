/** The database of a test app commits each call separately, so it has no transaction in which an ORM could set a savepoint. */
import type { MethodCall } from '../../../databases/sql/method-call.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'

export function refuseOrmTransaction(call: MethodCall<unknown>): void {
  if (call.method === 'sql' && call.orm?.savepoint !== undefined)
    throw new HeadraceError(
      'statement-refused',
      "The ORM's transaction() is not available on a test app's database(), which commits each call separately. Make the calls without it.",
    )
}
