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
INSERT INTO `headrace_branch` VALUES ('barrier','runs',1,5,'2026-12-30 01:53:16.301');
INSERT INTO `headrace_branch` VALUES ('sagalog_3c814befe5d5f57b_1','runs',1,5,'2026-12-30 01:53:16.625');
INSERT INTO `headrace_branch` VALUES ('sagalog_3c814befe5d5f57b_10','runs',1,7,'2026-12-30 01:53:20.812');
INSERT INTO `headrace_branch` VALUES ('sagalog_3c814befe5d5f57b_11','runs',1,7,'2026-12-30 01:53:20.920');
INSERT INTO `headrace_branch` VALUES ('sagalog_3c814befe5d5f57b_12','runs',1,7,'2026-12-30 01:53:21.113');
INSERT INTO `headrace_branch` VALUES ('sagalog_3c814befe5d5f57b_13','runs',1,5,'2026-12-30 01:53:21.301');
INSERT INTO `headrace_branch` VALUES ('sagalog_3c814befe5d5f57b_14','runs',1,7,'2026-12-30 01:53:21.380');
INSERT INTO `headrace_branch` VALUES ('sagalog_3c814befe5d5f57b_15','runs',1,7,'2026-12-30 01:53:21.483');
INSERT INTO `headrace_branch` VALUES ('sagalog_3c814befe5d5f57b_16','runs',1,7,'2026-12-30 01:53:21.605');
INSERT INTO `headrace_branch` VALUES ('sagalog_3c814befe5d5f57b_17','runs',1,7,'2026-12-30 01:53:21.873');
INSERT INTO `headrace_branch` VALUES ('sagalog_3c814befe5d5f57b_18','runs',1,7,'2026-12-30 01:53:22.074');
INSERT INTO `headrace_branch` VALUES ('sagalog_3c814befe5d5f57b_2','runs',1,7,'2026-12-30 01:53:16.766');
INSERT INTO `headrace_branch` VALUES ('sagalog_3c814befe5d5f57b_3','runs',1,7,'2026-12-30 01:53:16.894');
INSERT INTO `headrace_branch` VALUES ('sagalog_3c814befe5d5f57b_4','runs',1,7,'2026-12-30 01:53:16.976');
INSERT INTO `headrace_branch` VALUES ('sagalog_3c814befe5d5f57b_5','runs',1,7,'2026-12-30 01:53:17.116');
INSERT INTO `headrace_branch` VALUES ('sagalog_3c814befe5d5f57b_6','runs',1,7,'2026-12-30 01:53:17.211');
INSERT INTO `headrace_branch` VALUES ('sagalog_3c814befe5d5f57b_7','runs',1,7,'2026-12-30 01:53:17.358');
INSERT INTO `headrace_branch` VALUES ('sagalog_3c814befe5d5f57b_8','runs',1,7,'2026-12-30 01:53:17.518');
INSERT INTO `headrace_branch` VALUES ('sagalog_3c814befe5d5f57b_9','runs',1,7,'2026-12-30 01:53:17.643');
INSERT INTO `headrace_branch` VALUES ('sagalog_3c814befe5d5f57b_a','runs',1,5,'2026-12-30 01:53:17.743');
INSERT INTO `headrace_branch` VALUES ('sagalog_3c814befe5d5f57b_b','runs',1,7,'2026-12-30 01:53:17.797');
INSERT INTO `headrace_branch` VALUES ('sagalog_3c814befe5d5f57b_c','runs',1,7,'2026-12-30 01:53:17.905');
INSERT INTO `headrace_branch` VALUES ('sagalog_3c814befe5d5f57b_d','runs',1,7,'2026-12-30 01:53:17.991');
INSERT INTO `headrace_branch` VALUES ('sagalog_3c814befe5d5f57b_e','runs',1,7,'2026-12-30 01:53:18.077');
INSERT INTO `headrace_branch` VALUES ('sagalog_3c814befe5d5f57b_f','runs',1,7,'2026-12-30 01:53:18.155');
INSERT INTO `headrace_branch` VALUES ('sagalog_3c814befe5d5f57b_g','runs',1,7,'2026-12-30 01:53:18.383');
INSERT INTO `headrace_branch` VALUES ('sagalog_3c814befe5d5f57b_h','runs',1,7,'2026-12-30 01:53:18.492');
INSERT INTO `headrace_branch` VALUES ('sagalog_3c814befe5d5f57b_i','runs',1,7,'2026-12-30 01:53:18.673');
INSERT INTO `headrace_branch` VALUES ('sagalog_3c814befe5d5f57b_j','runs',1,7,'2026-12-30 01:53:18.836');
INSERT INTO `headrace_branch` VALUES ('sagalog_3c814befe5d5f57b_k','runs',1,5,'2026-12-30 01:53:18.934');
INSERT INTO `headrace_branch` VALUES ('sagalog_3c814befe5d5f57b_l','runs',1,7,'2026-12-30 01:53:19.078');
INSERT INTO `headrace_branch` VALUES ('sagalog_3c814befe5d5f57b_m','runs',1,7,'2026-12-30 01:53:19.151');
INSERT INTO `headrace_branch` VALUES ('sagalog_3c814befe5d5f57b_n','runs',1,7,'2026-12-30 01:53:19.249');
INSERT INTO `headrace_branch` VALUES ('sagalog_3c814befe5d5f57b_o','runs',1,7,'2026-12-30 01:53:19.389');
INSERT INTO `headrace_branch` VALUES ('sagalog_3c814befe5d5f57b_p','runs',1,7,'2026-12-30 01:53:19.514');
INSERT INTO `headrace_branch` VALUES ('sagalog_3c814befe5d5f57b_q','runs',1,7,'2026-12-30 01:53:19.749');
INSERT INTO `headrace_branch` VALUES ('sagalog_3c814befe5d5f57b_r','runs',1,7,'2026-12-30 01:53:19.810');
INSERT INTO `headrace_branch` VALUES ('sagalog_3c814befe5d5f57b_s','runs',1,7,'2026-12-30 01:53:19.878');
INSERT INTO `headrace_branch` VALUES ('sagalog_3c814befe5d5f57b_t','runs',1,7,'2026-12-30 01:53:20.047');
INSERT INTO `headrace_branch` VALUES ('sagalog_3c814befe5d5f57b_u','runs',1,5,'2026-12-30 01:53:20.092');
INSERT INTO `headrace_branch` VALUES ('sagalog_3c814befe5d5f57b_v','runs',1,7,'2026-12-30 01:53:20.170');
INSERT INTO `headrace_branch` VALUES ('sagalog_3c814befe5d5f57b_w','runs',1,7,'2026-12-30 01:53:20.280');
INSERT INTO `headrace_branch` VALUES ('sagalog_3c814befe5d5f57b_x','runs',1,7,'2026-12-30 01:53:20.489');
INSERT INTO `headrace_branch` VALUES ('sagalog_3c814befe5d5f57b_y','runs',1,7,'2026-12-30 01:53:20.591');
INSERT INTO `headrace_branch` VALUES ('sagalog_3c814befe5d5f57b_z','runs',1,7,'2026-12-30 01:53:20.692');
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
CREATE TABLE `saga_barrier` (
  `gid` varchar(60) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  `branch` varchar(40) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  `operation` varchar(16) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  `by_operation` varchar(16) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  `answer` longtext DEFAULT NULL,
  `at` bigint(20) NOT NULL,
  PRIMARY KEY (`gid`,`branch`,`operation`),
  KEY `saga_barrier_at` (`at`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_general_ci;
/*!40101 SET character_set_client = @saved_cs_client */;
INSERT INTO `saga_barrier` VALUES ('cancelled','book','cancel','cancel',NULL,1798595596264);
INSERT INTO `saga_barrier` VALUES ('cancelled','book','try','cancel',NULL,1798595596242);
INSERT INTO `saga_barrier` VALUES ('tried','book','try','try','\"seat 7\"',1798595596016);
/*!40101 SET @saved_cs_client     = @@character_set_client */;
/*!40101 SET character_set_client = utf8mb4 */;
CREATE TABLE `saga_owner` (
  `owner` varchar(100) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  `beats` bigint(20) NOT NULL,
  PRIMARY KEY (`owner`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_general_ci;
/*!40101 SET character_set_client = @saved_cs_client */;
INSERT INTO `saga_owner` VALUES ('vm:31547:8bc980213019',5);
/*!40101 SET @saved_cs_client     = @@character_set_client */;
/*!40101 SET character_set_client = utf8mb4 */;
CREATE TABLE `saga_record` (
  `id` varchar(128) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  `seq` bigint(20) NOT NULL,
  `body` longtext NOT NULL,
  PRIMARY KEY (`id`,`seq`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_general_ci;
/*!40101 SET character_set_client = @saved_cs_client */;
INSERT INTO `saga_record` VALUES ('saga-done',1,'{\"kind\":\"call\",\"branch\":\"book\",\"operation\":\"do\",\"attempt\":1}');
INSERT INTO `saga_record` VALUES ('saga-done',2,'{\"kind\":\"done\",\"branch\":\"book\",\"operation\":\"do\",\"result\":\"seat 7\"}');
INSERT INTO `saga_record` VALUES ('saga-done',3,'{\"kind\":\"call\",\"branch\":\"send\",\"operation\":\"do\",\"attempt\":1}');
INSERT INTO `saga_record` VALUES ('saga-done',4,'{\"kind\":\"done\",\"branch\":\"send\",\"operation\":\"do\",\"result\":\"sent\"}');
INSERT INTO `saga_record` VALUES ('saga-middle',1,'{\"kind\":\"call\",\"branch\":\"book\",\"operation\":\"do\",\"attempt\":1}');
INSERT INTO `saga_record` VALUES ('saga-middle',2,'{\"kind\":\"done\",\"branch\":\"book\",\"operation\":\"do\",\"result\":\"seat 7\"}');
INSERT INTO `saga_record` VALUES ('saga-middle',3,'{\"kind\":\"call\",\"branch\":\"send\",\"operation\":\"do\",\"attempt\":1}');
INSERT INTO `saga_record` VALUES ('saga-parked',1,'{\"kind\":\"call\",\"branch\":\"book\",\"operation\":\"do\",\"attempt\":1}');
INSERT INTO `saga_record` VALUES ('saga-parked',2,'{\"kind\":\"done\",\"branch\":\"book\",\"operation\":\"do\",\"result\":\"seat 7\"}');
INSERT INTO `saga_record` VALUES ('saga-parked',3,'{\"kind\":\"call\",\"branch\":\"send\",\"operation\":\"do\",\"attempt\":1}');
INSERT INTO `saga_record` VALUES ('saga-parked',4,'{\"kind\":\"call\",\"branch\":\"send\",\"operation\":\"do\",\"attempt\":2}');
INSERT INTO `saga_record` VALUES ('saga-parked',5,'{\"kind\":\"parked\",\"error\":{\"branch\":\"send\",\"operation\":\"do\",\"code\":\"saga-failed\",\"message\":\"out of paper\"}}');
INSERT INTO `saga_record` VALUES ('tcc-done',1,'{\"kind\":\"call\",\"branch\":\"book\",\"operation\":\"try\",\"attempt\":1}');
INSERT INTO `saga_record` VALUES ('tcc-done',2,'{\"kind\":\"done\",\"branch\":\"book\",\"operation\":\"try\",\"result\":\"seat 7\"}');
INSERT INTO `saga_record` VALUES ('tcc-done',3,'{\"kind\":\"decided\",\"decision\":\"forward\"}');
INSERT INTO `saga_record` VALUES ('tcc-done',4,'{\"kind\":\"call\",\"branch\":\"book\",\"operation\":\"confirm\",\"attempt\":1}');
INSERT INTO `saga_record` VALUES ('tcc-done',5,'{\"kind\":\"done\",\"branch\":\"book\",\"operation\":\"confirm\"}');
INSERT INTO `saga_record` VALUES ('tcc-middle',1,'{\"kind\":\"call\",\"branch\":\"book\",\"operation\":\"try\",\"attempt\":1}');
INSERT INTO `saga_record` VALUES ('tcc-middle',2,'{\"kind\":\"done\",\"branch\":\"book\",\"operation\":\"try\",\"result\":\"seat 7\"}');
INSERT INTO `saga_record` VALUES ('tcc-middle',3,'{\"kind\":\"decided\",\"decision\":\"forward\"}');
INSERT INTO `saga_record` VALUES ('tcc-middle',4,'{\"kind\":\"call\",\"branch\":\"book\",\"operation\":\"confirm\",\"attempt\":1}');
INSERT INTO `saga_record` VALUES ('tcc-parked',1,'{\"kind\":\"call\",\"branch\":\"book\",\"operation\":\"try\",\"attempt\":1}');
INSERT INTO `saga_record` VALUES ('tcc-parked',2,'{\"kind\":\"done\",\"branch\":\"book\",\"operation\":\"try\",\"result\":\"seat 7\"}');
INSERT INTO `saga_record` VALUES ('tcc-parked',3,'{\"kind\":\"decided\",\"decision\":\"forward\"}');
INSERT INTO `saga_record` VALUES ('tcc-parked',4,'{\"kind\":\"call\",\"branch\":\"book\",\"operation\":\"confirm\",\"attempt\":1}');
INSERT INTO `saga_record` VALUES ('tcc-parked',5,'{\"kind\":\"call\",\"branch\":\"book\",\"operation\":\"confirm\",\"attempt\":2}');
INSERT INTO `saga_record` VALUES ('tcc-parked',6,'{\"kind\":\"parked\",\"error\":{\"branch\":\"book\",\"operation\":\"confirm\",\"code\":\"saga-failed\",\"message\":\"out of paper\"}}');
INSERT INTO `saga_record` VALUES ('three-done',1,'{\"kind\":\"call\",\"branch\":\"book\",\"operation\":\"can-commit\",\"attempt\":1}');
INSERT INTO `saga_record` VALUES ('three-done',2,'{\"kind\":\"done\",\"branch\":\"book\",\"operation\":\"can-commit\"}');
INSERT INTO `saga_record` VALUES ('three-done',3,'{\"kind\":\"decided\",\"decision\":\"forward\"}');
INSERT INTO `saga_record` VALUES ('three-done',4,'{\"kind\":\"call\",\"branch\":\"book\",\"operation\":\"pre-commit\",\"attempt\":1}');
INSERT INTO `saga_record` VALUES ('three-done',5,'{\"kind\":\"done\",\"branch\":\"book\",\"operation\":\"pre-commit\"}');
INSERT INTO `saga_record` VALUES ('three-done',6,'{\"kind\":\"call\",\"branch\":\"book\",\"operation\":\"do-commit\",\"attempt\":1}');
INSERT INTO `saga_record` VALUES ('three-done',7,'{\"kind\":\"done\",\"branch\":\"book\",\"operation\":\"do-commit\"}');
INSERT INTO `saga_record` VALUES ('three-middle',1,'{\"kind\":\"call\",\"branch\":\"book\",\"operation\":\"can-commit\",\"attempt\":1}');
INSERT INTO `saga_record` VALUES ('three-middle',2,'{\"kind\":\"done\",\"branch\":\"book\",\"operation\":\"can-commit\"}');
INSERT INTO `saga_record` VALUES ('three-middle',3,'{\"kind\":\"decided\",\"decision\":\"forward\"}');
INSERT INTO `saga_record` VALUES ('three-middle',4,'{\"kind\":\"call\",\"branch\":\"book\",\"operation\":\"pre-commit\",\"attempt\":1}');
INSERT INTO `saga_record` VALUES ('three-middle',5,'{\"kind\":\"done\",\"branch\":\"book\",\"operation\":\"pre-commit\"}');
INSERT INTO `saga_record` VALUES ('three-middle',6,'{\"kind\":\"call\",\"branch\":\"book\",\"operation\":\"do-commit\",\"attempt\":1}');
INSERT INTO `saga_record` VALUES ('three-parked',1,'{\"kind\":\"call\",\"branch\":\"book\",\"operation\":\"can-commit\",\"attempt\":1}');
INSERT INTO `saga_record` VALUES ('three-parked',2,'{\"kind\":\"done\",\"branch\":\"book\",\"operation\":\"can-commit\"}');
INSERT INTO `saga_record` VALUES ('three-parked',3,'{\"kind\":\"decided\",\"decision\":\"forward\"}');
INSERT INTO `saga_record` VALUES ('three-parked',4,'{\"kind\":\"call\",\"branch\":\"book\",\"operation\":\"pre-commit\",\"attempt\":1}');
INSERT INTO `saga_record` VALUES ('three-parked',5,'{\"kind\":\"done\",\"branch\":\"book\",\"operation\":\"pre-commit\"}');
INSERT INTO `saga_record` VALUES ('three-parked',6,'{\"kind\":\"call\",\"branch\":\"book\",\"operation\":\"do-commit\",\"attempt\":1}');
INSERT INTO `saga_record` VALUES ('three-parked',7,'{\"kind\":\"call\",\"branch\":\"book\",\"operation\":\"do-commit\",\"attempt\":2}');
INSERT INTO `saga_record` VALUES ('three-parked',8,'{\"kind\":\"parked\",\"error\":{\"branch\":\"book\",\"operation\":\"do-commit\",\"code\":\"saga-failed\",\"message\":\"out of paper\"}}');
/*!40101 SET @saved_cs_client     = @@character_set_client */;
/*!40101 SET character_set_client = utf8mb4 */;
CREATE TABLE `saga_run` (
  `id` varchar(128) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  `name` varchar(81) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  `gid` varchar(60) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  `input` longtext NOT NULL,
  `status` varchar(9) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  `owner` varchar(100) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  `epoch` bigint(20) NOT NULL,
  `records` bigint(20) NOT NULL,
  `error` longtext DEFAULT NULL,
  `started_at` bigint(20) NOT NULL,
  `changed_at` bigint(20) NOT NULL,
  PRIMARY KEY (`id`),
  KEY `saga_run_open` (`status`,`owner`,`changed_at`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_general_ci;
/*!40101 SET character_set_client = @saved_cs_client */;
INSERT INTO `saga_run` VALUES ('saga-done','saga/saga','shop_f6b1f542ce27b65a34734097d678d36e','{\"state\":\"done\"}','completed','',1,4,NULL,1798595596646,1798595597014);
INSERT INTO `saga_run` VALUES ('saga-middle','saga/saga','shop_8d1d0896d357295e844ae9bb5568b0a2','{\"state\":\"middle\"}','running','vm:31547:8bc980213019',1,3,NULL,1798595597824,1798595598004);
INSERT INTO `saga_run` VALUES ('saga-parked','saga/saga','shop_4be001b6a186b47fed31bd0f9d4a8d0c','{\"state\":\"parked\"}','parked','',1,5,'{\"branch\":\"send\",\"operation\":\"do\",\"code\":\"saga-failed\",\"message\":\"out of paper\"}',1798595597134,1798595597699);
INSERT INTO `saga_run` VALUES ('tcc-done','tcc/tcc','shop_be9d014744788d5cc10e4c29c71a441b','{\"state\":\"done\"}','completed','',1,5,NULL,1798595598099,1798595598510);
INSERT INTO `saga_run` VALUES ('tcc-middle','tcc/tcc','shop_77ec268e205abcd2343e76c96d4e4983','{\"state\":\"middle\"}','running','vm:31547:8bc980213019',1,4,NULL,1798595599406,1798595599764);
INSERT INTO `saga_run` VALUES ('tcc-parked','tcc/tcc','shop_90794d4d3c3b564c01b29eb46bfa3151','{\"state\":\"parked\"}','parked','',1,6,'{\"branch\":\"book\",\"operation\":\"confirm\",\"code\":\"saga-failed\",\"message\":\"out of paper\"}',1798595598748,1798595599264);
INSERT INTO `saga_run` VALUES ('three-done','three-phase/three','shop_02bbc6c0e0be37e29608f9b839c9b48b','{\"state\":\"done\"}','completed','',1,7,NULL,1798595599829,1798595600361);
INSERT INTO `saga_run` VALUES ('three-middle','three-phase/three','shop_59454d84779c82eec341c0e7bfde7223','{\"state\":\"middle\"}','running','vm:31547:8bc980213019',1,6,NULL,1798595601433,1798595601913);
INSERT INTO `saga_run` VALUES ('three-parked','three-phase/three','shop_6e328a9838f0dfe0b8c50d85eb5357fc','{\"state\":\"parked\"}','parked','',1,8,'{\"branch\":\"book\",\"operation\":\"do-commit\",\"code\":\"saga-failed\",\"message\":\"out of paper\"}',1798595600525,1798595601152);
