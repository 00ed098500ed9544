/** The input of a query as the parameters of its address, where everything is text. */
import { isDate } from '../std/date.ts'
import { ClientError } from './error.ts'

/** A list becomes a parameter for each member; what is undefined or null is left out. Throws 'parameter-invalid'. */
export function parametersOf(input: unknown): string {
  if (typeof input !== 'object' || input === null || Array.isArray(input))
    throw new ClientError('parameter-invalid', 'The input of a query must be an object, such as {"sku":"a"}.')
  const parameters = new URLSearchParams()
  for (const [name, value] of Object.entries(input)) {
    for (const each of Array.isArray(value) ? (value as unknown[]) : [value]) {
      const text = isDate(each) ? each.toJSON() : each
      if (text === undefined || text === null) continue
      if (typeof text === 'object')
        throw new ClientError(
          'parameter-invalid',
          `The parameter ${name} of a query must be text or a number, not ${JSON.stringify(text)}.`,
        )
      parameters.append(name, String(text as string | number | boolean))
    }
  }
  return parameters.toString()
}
