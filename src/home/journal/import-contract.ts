/** Defines what a home implementation receives in order to import the journal of version 0.1.0. The steps are described in import.ts. */
import type { Decision } from '../../databases/participant-contract.ts'
import type { HomeOptions } from '../contract.ts'
import type { Journal } from './journal.ts'

export interface JournalImport {
  readonly journal: Journal
  readonly options: HomeOptions
  /** The app's configured limit on the number of stored outcomes. */
  readonly outcomesMax: number
  /**
   * Call this if home has already imported the journal (the state file of version 0.1.0). Throws 'data-diverged' if the
   * journal is in the 'open' state. The import closed the original, so an open journal is a restored copy that may have
   * newer data.
   */
  refuseIfRestored(home: string): void
  /**
   * Commits or rolls back the prepared transactions on database servers, according to the decisions in the journal of
   * version 0.1.0. Returns the decisions that are still needed.
   */
  finishServers(): Promise<Decision[]>
  /** Throws 'stopping' if the app has been asked to stop. */
  refuseIfStopped(): void
  /**
   * Call this after each page of imported rows. Yields to the event loop so that the process stays responsive, and
   * throws 'stopping' if the app has been asked to stop.
   */
  betweenPages(): Promise<void>
  /**
   * Marks the journal (the state file of version 0.1.0) as closed, so that version 0.1.0 refuses it. This is the last
   * step before home commits the import of the journal.
   */
  close(): Promise<void>
}

/**
 * Imports the journal (the state file of version 0.1.0) into one kind of home. Resolves with home's display name once
 * home contains the journal, or with null if home cannot import it.
 */
export type ImportTarget = (journalImport: JournalImport) => Promise<string | null>
