/** Logs in to Kafka with SASL OAUTHBEARER. The client library asks for a token for each connection, and again before a login expires. */
import type { SASLOptions } from '@platformatic/kafka'
import { timedOut, withTimeout } from '../../std/async/timeout.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { errorMessage } from '../../std/errors/thrown-values.ts'
import type { KafkaOauth } from './contract.ts'

export function oauthLogin(oauth: KafkaOauth, timeoutMs: number): SASLOptions {
  const call = async (): Promise<unknown> => {
    try {
      return await oauth.token()
    } catch (error) {
      throw new HeadraceError('engine-unavailable', `oauth.token of kafkaLog failed: ${errorMessage(error, 300)}`)
    }
  }
  return {
    mechanism: 'OAUTHBEARER',
    oauthBearerExtensions: { ...oauth.extensions },
    async token() {
      const token = await withTimeout(call(), timeoutMs)
      if (token === timedOut) throw new HeadraceError('engine-timeout', `oauth.token of kafkaLog did not return within ${timeoutMs} ms.`)
      if (typeof token === 'string' && /^[!-~]+$/.test(token.trim())) return token.trim()
      throw new HeadraceError('engine-refused', "oauth.token of kafkaLog must return only the token, as a string without 'Bearer'.")
    },
    // A broker refuses a token without an error code. It sends a JSON object with a status instead (RFC 7628).
    authBytesValidator(bytes, callback) {
      if (!bytes.includes('"status"')) callback(null, bytes)
      else callback(new HeadraceError('engine-refused', `Kafka refuses the OAuth token: ${bytes.toString().slice(0, 300)}`))
    },
  }
}
