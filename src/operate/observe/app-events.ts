/** The names of the diagnostic events that have an `app` field. */
import type { DiagnosticEvents, DiagnosticName } from '../../std/diagnostics.ts'

export type AppEventName = {
  [Name in DiagnosticName]: DiagnosticEvents[Name] extends { readonly app: string } ? Name : never
}[DiagnosticName]
