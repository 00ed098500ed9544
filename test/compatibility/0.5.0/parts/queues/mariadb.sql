/*!40101 SET @saved_cs_client     = @@character_set_client */;
/*!40101 SET character_set_client = utf8mb4 */;
CREATE TABLE `billed` (
  `id` varchar(40) DEFAULT NULL
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_general_ci;
/*!40101 SET character_set_client = @saved_cs_client */;
INSERT INTO `billed` VALUES ('done-b');
INSERT INTO `billed` VALUES ('done-f');
INSERT INTO `billed` VALUES ('leased');
INSERT INTO `billed` VALUES ('done-d');
INSERT INTO `billed` VALUES ('done-a');
INSERT INTO `billed` VALUES ('done-e');
INSERT INTO `billed` VALUES ('done-c');
/*!40101 SET @saved_cs_client     = @@character_set_client */;
/*!40101 SET character_set_client = utf8mb4 */;
CREATE TABLE `headrace_branch` (
  `gid` varchar(60) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  `participant` varchar(32) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  `committed` tinyint(1) NOT NULL,
  `session` bigint(20) unsigned NOT NULL,
  `at` timestamp(3) NOT NULL DEFAULT current_timestamp(3),
  PRIMARY KEY (`gid`,`participant`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_general_ci;
/*!40101 SET character_set_client = @saved_cs_client */;
/*!40101 SET @saved_cs_client     = @@character_set_client */;
/*!40101 SET character_set_client = utf8mb4 */;
CREATE TABLE `headrace_decision` (
  `gid` varchar(60) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  `verdict` varchar(6) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  `participants` text NOT NULL,
  `decided_at` bigint(20) NOT NULL,
  PRIMARY KEY (`gid`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_general_ci;
/*!40101 SET character_set_client = @saved_cs_client */;
/*!40101 SET @saved_cs_client     = @@character_set_client */;
/*!40101 SET character_set_client = utf8mb4 */;
CREATE TABLE `headrace_epoch` (
  `deployment` varchar(200) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  `part` bigint(20) NOT NULL,
  `epoch` bigint(20) NOT NULL,
  PRIMARY KEY (`deployment`,`part`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_general_ci;
/*!40101 SET character_set_client = @saved_cs_client */;
/*!40101 SET @saved_cs_client     = @@character_set_client */;
/*!40101 SET character_set_client = utf8mb4 */;
CREATE TABLE `headrace_meta` (
  `name` varchar(32) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  `value` bigint(20) NOT NULL,
  PRIMARY KEY (`name`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_general_ci;
/*!40101 SET character_set_client = @saved_cs_client */;
INSERT INTO `headrace_meta` VALUES ('tables',1);
/*!40101 SET @saved_cs_client     = @@character_set_client */;
/*!40101 SET character_set_client = utf8mb4 */;
CREATE TABLE `message_inbox` (
  `mark` varchar(320) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  `at` bigint(20) NOT NULL,
  PRIMARY KEY (`mark`),
  KEY `message_inbox_at` (`at`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_general_ci;
/*!40101 SET character_set_client = @saved_cs_client */;
INSERT INTO `message_inbox` VALUES ('orders/billing/2/done-b',1799544276732);
INSERT INTO `message_inbox` VALUES ('orders/billing/0/done-f',1799544276733);
INSERT INTO `message_inbox` VALUES ('orders/billing/1/leased',1799544276735);
INSERT INTO `message_inbox` VALUES ('orders/billing/2/done-d',1799544276769);
INSERT INTO `message_inbox` VALUES ('orders/billing/2/done-e',1799544276785);
INSERT INTO `message_inbox` VALUES ('orders/billing/1/done-a',1799544276793);
INSERT INTO `message_inbox` VALUES ('orders/billing/1/done-c',1799544276813);
/*!40101 SET @saved_cs_client     = @@character_set_client */;
/*!40101 SET character_set_client = utf8mb4 */;
CREATE TABLE `message_inbox_owner` (
  `scope` varchar(160) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  `epoch` bigint(20) NOT NULL,
  PRIMARY KEY (`scope`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_general_ci;
/*!40101 SET character_set_client = @saved_cs_client */;
INSERT INTO `message_inbox_owner` VALUES ('orders/billing/0',1799544276504000);
INSERT INTO `message_inbox_owner` VALUES ('orders/billing/1',1799544276507000);
INSERT INTO `message_inbox_owner` VALUES ('orders/billing/2',1799544276515000);
/*!40101 SET @saved_cs_client     = @@character_set_client */;
/*!40101 SET character_set_client = utf8mb4 */;
CREATE TABLE `message_outbox` (
  `n` bigint(20) NOT NULL AUTO_INCREMENT,
  `topic` varchar(64) NOT NULL,
  `id` varchar(128) NOT NULL,
  `key_text` varchar(512) NOT NULL,
  `headers` text NOT NULL,
  `body` longtext NOT NULL,
  `published_at` bigint(20) NOT NULL,
  `available_at` bigint(20) DEFAULT NULL,
  `refused` text DEFAULT NULL,
  PRIMARY KEY (`n`)
) ENGINE=InnoDB AUTO_INCREMENT=2 DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin;
/*!40101 SET character_set_client = @saved_cs_client */;
INSERT INTO `message_outbox` VALUES (1,'orders','outbox','a','{}','{\"id\":\"outbox\"}',1799544278011,NULL,NULL);
/*!40101 SET @saved_cs_client     = @@character_set_client */;
/*!40101 SET character_set_client = utf8mb4 */;
CREATE TABLE `message_outbox_owner` (
  `scope` varchar(64) NOT NULL,
  `owner` varchar(160) NOT NULL,
  `until_ms` bigint(20) NOT NULL,
  PRIMARY KEY (`scope`)
) ENGINE=InnoDB DEFAULT CHARSET=ascii COLLATE=ascii_bin;
/*!40101 SET character_set_client = @saved_cs_client */;
